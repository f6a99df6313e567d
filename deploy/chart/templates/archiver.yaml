{{- $archive := .Values.archive | default dict }}
{{- if $archive.enabled }}
{{- $name := tpl (.Values.fullnameOverride | default .Release.Name) . }}
{{- $domain := printf "%s-nodes.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archiver
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: "{{ $name }}-archiver"}
  template:
    metadata:
      labels: {app: "{{ $name }}-archiver"}
    spec:
      {{- with $archive.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      enableServiceLinks: false
      automountServiceAccountToken: false
      # It may be killed at any time.
      terminationGracePeriodSeconds: 1
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: archiver
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - backup
            - --follow
            - {{ required "archive.url must be s3://BUCKET/PATH" $archive.url | printf "--to=%s" | quote }}
            - --keep={{ $archive.keep | default "7d" }}
            - --at={{ $name }}-0.{{ $domain }}:7000,{{ $name }}-1.{{ $domain }}:7000,{{ $name }}-2.{{ $domain }}:7000
            - --password-file=/secrets/password
            - --spool=/tmp/spool
            {{- if .Values.tlsSecretName }}
            - --tls-ca=/tls/ca.crt
            {{- end }}
          {{- with $archive.secretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          resources: {{ $archive.resources | default dict | toJson }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            {{- if .Values.tlsSecretName }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: secrets
          secret:
            secretName: {{ .Values.secretName | default $name | quote }}
            items: [{key: password, path: password}]
        {{- if .Values.tlsSecretName }}
        - name: tls
          secret:
            secretName: {{ quote .Values.tlsSecretName }}
            items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
{{- end }}
