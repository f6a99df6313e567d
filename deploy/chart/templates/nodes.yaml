{{- $name := include "flotilla.name" . }}
{{- $labels := include "flotilla.labels" (list . "node" nil) }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tlsSecretName) }}
{{- if eq (int .Values.nodes) 2 }}
{{- fail "two nodes survive no failure: set nodes=1 for development, or at least 3" }}
{{- end }}
{{- if gt (len $name) 52 }}
{{- fail "Kubernetes creates no pod for a name above 52 characters: set a shorter fullnameOverride" }}
{{- end }}
{{- if and .Values.tlsOnly (not .Values.tlsSecretName) }}
{{- fail "tlsOnly needs a certificate: set tlsSecretName" }}
{{- end }}
{{- if and .Values.tlsOnly (or .Values.allowPlainLinks .Values.keepPlainLinks) }}
{{- fail "tlsOnly rejects the links that allowPlainLinks and keepPlainLinks allow: set only one of them" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-nodes
  labels: {{ $labels }}
data:
  # Not in the pods' template: growth from one node to three must not restart the only node.
  seeds: {{ include "flotilla.seeds" . }}
  redis-cli: {{ .Files.Get "files/redis-cli" | quote }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: "{{ $name }}"}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{ $labels }}
  annotations: {flotilla/values-hash: {{ include "flotilla.valuesHash" . | quote }}}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.nodes }}
  # The seeds found the cluster together, so no pod may wait for another to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: "{{ $name }}"}
  template:
    metadata:
      labels: {{ include "flotilla.podLabels" (list . "node" .Values.podLabels) }}
      {{- with .Values.podAnnotations }}
      annotations: {{ include "flotilla.texts" . }}
      {{- end }}
    spec:
      {{- include "flotilla.commonPodFields" . | trim | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      # Longer than preStop, --stop-wait and the last answers together.
      terminationGracePeriodSeconds: 3630
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ include "flotilla.object" . }}
      {{- else }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.requireZoneSpread | default false | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {app: "{{ $name }}"}
      {{- end }}
      affinity: {{ include "flotilla.affinity" . }}
      {{- with .Values.initContainers }}
      initContainers: {{ include "flotilla.object" . }}
      {{- end }}
      containers:
        - name: flotilla
          image: {{ include "flotilla.image" . }}
          {{- include "flotilla.commonContainerFields" . | trim | nindent 10 }}
          args:
            - serve
            - --advertise=$(POD).{{ include "flotilla.domain" . }}:7000
            - --data=/data/node
            - --secret-file=/secrets/secret
            - --password-file=/secrets/password
            - --stop-wait=3600
            {{- if .Values.tlsSecretName }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --tls-ca=/tls/ca.crt
            {{- end }}
            {{- if include "flotilla.plainLinks" . }}
            - --{{ .Values.keepPlainLinks | default false | ternary "keep" "allow" }}-plain-links
            {{- end }}
            {{- if .Values.tlsOnly }}
            - --tls-only
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ include "flotilla.text" . | quote }}
            {{- end }}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Kubernetes 1.35 copies this label from the machine. An empty value means no zone.
            - name: FLOTILLA_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            - name: FLOTILLA_SEEDS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-nodes, key: seeds}
            # For the tools under `kubectl exec`.
            - {name: FLOTILLA_AT, value: "$(POD).{{ include "flotilla.domain" . }}:7000"}
            - {name: FLOTILLA_PASSWORD_FILE, value: /secrets/password}
            {{- if .Values.tlsSecretName }}
            - {name: FLOTILLA_TLS_CA, value: /tls/ca.crt}
            {{- end }}
            {{- include "flotilla.items" .Values.extraEnv | indent 12 }}
          ports:
            - {name: redis, containerPort: 7000}
            - {name: cluster, containerPort: 8000}
            - {name: sentinel, containerPort: 9000}
            - {name: http, containerPort: 27000}
          {{- $ready := dict "httpGet" (dict "path" "/readyz" "port" "http" "scheme" $scheme) }}
          {{- /* A hung node answers no SIGTERM, so it must not get the pod's hour of grace. */}}
          {{- $alive := dict "httpGet" (dict "path" "/healthz" "port" "http" "scheme" $scheme) "terminationGracePeriodSeconds" 6 }}
          readinessProbe: {{ merge dict (.Values.readinessProbe | default dict) $ready (dict "periodSeconds" 2 "timeoutSeconds" 5) | toJson }}
          startupProbe: {{ merge dict (.Values.startupProbe | default dict) $alive (dict "periodSeconds" 2 "timeoutSeconds" 5 "failureThreshold" 60) | toJson }}
          # /healthz tolerates an event loop that stalls for 30 s, and this probe as long a silence.
          livenessProbe: {{ merge dict (.Values.livenessProbe | default dict) $alive (dict "periodSeconds" 5 "timeoutSeconds" 10 "failureThreshold" 3) | toJson }}
          lifecycle:
            # The pod serves until the Service has stopped sending new clients to it.
            preStop:
              sleep: {seconds: 5}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: redis-cli, mountPath: /usr/local/sbin, readOnly: true}
            {{- if .Values.tlsSecretName }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- include "flotilla.items" .Values.extraVolumeMounts | indent 12 }}
        {{- include "flotilla.items" .Values.sidecars | indent 8 }}
      volumes:
        # For the tools under `kubectl exec`.
        - {name: tmp, emptyDir: {}}
        - name: redis-cli
          configMap:
            name: {{ $name }}-nodes
            items: [{key: redis-cli, path: redis-cli, mode: 0555}]
        - name: secrets
          secret: {{ include "flotilla.secretSource" (list . "secret" "password") }}
        {{- if .Values.tlsSecretName }}
        - name: tls
          secret: {secretName: {{ quote .Values.tlsSecretName }}}
        {{- end }}
        {{- include "flotilla.items" .Values.extraVolumes | indent 8 }}
  # An upgrade can change nothing in here, not even labels.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ include "flotilla.text" .Values.storage.size | quote }}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
