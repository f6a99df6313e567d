{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled }}
{{- $name := include "flotilla.name" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $name }}
  labels: {{ include "flotilla.labels" (list . "node" nil) }}
spec:
  podSelector:
    matchLabels: {app: "{{ $name }}"}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - key: app
                operator: In
                values: ["{{ $name }}", "{{ $name }}-archiver", "{{ $name }}-hook", "{{ $name }}-test"]
    - from: {{ include "flotilla.object" ($policy.clients | default (list (dict "podSelector" dict))) }}
      ports: [{port: redis}, {port: cluster}, {port: sentinel}]
    {{- with $policy.monitors }}
    - from: {{ include "flotilla.object" . }}
      ports: [{port: http}]
    {{- end }}
{{- end }}
