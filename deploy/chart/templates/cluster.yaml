{{- /* With `helm upgrade --reuse-values`, the values that an older chart lacked are nil. */}}
{{- $name := tpl (.Values.fullnameOverride | default .Release.Name) . }}
{{- $domain := printf "%s-nodes.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tlsSecretName) }}
{{- if lt (int .Values.nodes) 3 }}{{ fail "nodes must be at least 3: the first three pods are the seeds" }}{{ end }}
# Gives each pod a name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {app: "{{ $name }}", component: nodes}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: "{{ $name }}"}
  ports:
    - {name: redis, port: 7000}
    - {name: cluster, port: 8000}
    - {name: sentinel, port: 9000}
    - {name: http, port: 27000}
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- with .Values.serviceAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector: {app: "{{ $name }}"}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: "{{ $name }}"}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes }}
  # The seeds found the cluster together, so no pod may wait for another to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: "{{ $name }}"}
  template:
    metadata:
      labels: {{ merge (dict "app" $name) (.Values.podLabels | default dict) | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.requireZoneSpread | default false | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {app: "{{ $name }}"}
      enableServiceLinks: false
      # Longer than preStop, --stop-wait and the last answers together.
      terminationGracePeriodSeconds: 3630
      automountServiceAccountToken: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: "{{ $name }}"}
      containers:
        - name: flotilla
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - serve
            - --seeds={{ $name }}-0.{{ $domain }}:7000,{{ $name }}-1.{{ $domain }}:7000,{{ $name }}-2.{{ $domain }}:7000
            - --advertise=$(POD).{{ $domain }}:7000
            - --data=/data/node
            - --secret-file=/secrets/secret
            - --password-file=/secrets/password
            - --stop-wait=3600
            {{- if .Values.tlsSecretName }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --tls-ca=/tls/ca.crt
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Kubernetes 1.35 copies this label from the machine. An empty value means no zone.
            - name: FLOTILLA_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 7000}
            - {name: cluster, containerPort: 8000}
            - {name: sentinel, containerPort: 9000}
            - {name: http, containerPort: 27000}
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
          lifecycle:
            # The pod serves until the Service has stopped sending new clients to it.
            preStop:
              sleep: {seconds: 5}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            {{- if .Values.tlsSecretName }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        # For the tools under `kubectl exec`.
        - {name: tmp, emptyDir: {}}
        - name: secrets
          secret: {secretName: {{ .Values.secretName | default $name | quote }}}
        {{- if .Values.tlsSecretName }}
        - name: tls
          secret: {secretName: {{ quote .Values.tlsSecretName }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- if (.Values.serviceMonitor | default dict).enabled }}
{{- $login := required "serviceMonitor.secretName must name a secret with a username and a password" .Values.serviceMonitor.secretName }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ .Values.serviceMonitor.labels | default dict | toJson }}
spec:
  selector:
    matchLabels: {app: "{{ $name }}", component: nodes}
  endpoints:
    - port: http
      scheme: {{ lower $scheme }}
      basicAuth:
        username: {name: {{ quote $login }}, key: username}
        password: {name: {{ quote $login }}, key: password}
      {{- with .Values.tlsSecretName }}
      tlsConfig:
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
        serverName: {{ $name }}-0.{{ $domain }}
      {{- end }}
      # The job that the alerts name.
      relabelings:
        - {targetLabel: job, replacement: flotilla}
{{- end }}
