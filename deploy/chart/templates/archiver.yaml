{{- /* The pod of the archiver and of the drill, up to its container's arguments. */}}
{{- define "flotilla.archivePod" }}
{{- with .Values.archive.serviceAccountName }}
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
# The archiver stores its spool and frees its lease, but may be killed at any time.
terminationGracePeriodSeconds: 10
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
    {{- with .Values.archive.secretName }}
    envFrom:
      - secretRef: {name: {{ quote . }}}
    {{- end }}
    resources: {{ .Values.archive.resources | default dict | toJson }}
{{- end }}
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
      {{- include "flotilla.archivePod" . | trim | nindent 6 }}
          args:
            - backup
            - --follow
            - {{ required "archive.url must be s3://BUCKET/PATH" $archive.url | printf "--to=%s" | quote }}
            - --keep={{ $archive.keep | default "7d" }}
            - --at={{ $name }}-0.{{ $domain }}:7000,{{ $name }}-1.{{ $domain }}:7000,{{ $name }}-2.{{ $domain }}:7000
            - --password-file=/secrets/password
            - --spool=/tmp/spool
            {{- with $archive.interval }}
            - --interval={{ . }}
            {{- end }}
            {{- with $archive.name }}
            - --name={{ . }}
            {{- end }}
            {{- range $archive.args }}
            - {{ quote . }}
            {{- end }}
            {{- if .Values.tlsSecretName }}
            - --tls-ca=/tls/ca.crt
            {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            {{- if .Values.tlsSecretName }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        {{- with $archive.spoolClaim }}
        - {name: tmp, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- else }}
        - {name: tmp, emptyDir: {}}
        {{- end }}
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
{{- if $archive.drillSchedule }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-drill
spec:
  schedule: {{ quote $archive.drillSchedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          {{- include "flotilla.archivePod" . | trim | nindent 10 }}
              args: [backup, {{ printf "--verify=%s" $archive.url | quote }}, --drill]
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: tmp, emptyDir: {}}
{{- end }}
{{- end }}
