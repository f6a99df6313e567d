{{- $name := include "flotilla.name" . }}
{{- $service := .Values.service | default dict }}
# Gives each pod a name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{ include "flotilla.labels" (list . "node" (dict "component" "nodes")) }}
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
  name: {{ quote $name }}
  labels: {{ include "flotilla.labels" (list . "node" $service.labels) }}
  {{- with .Values.serviceAnnotations }}
  annotations: {{ include "flotilla.texts" . }}
  {{- end }}
spec:
  {{- /* Without a type, a Service keeps the one that somebody has patched in. */}}
  {{- if ne ($service.type | default "ClusterIP") "ClusterIP" }}
  type: {{ $service.type }}
  {{- end }}
  selector: {app: "{{ $name }}"}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
      {{- with $service.nodePort }}
      nodePort: {{ int . }}
      {{- end }}
  {{- with $service.spec }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
