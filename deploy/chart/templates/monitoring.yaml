{{- $name := include "flotilla.name" . }}
{{- $monitor := .Values.serviceMonitor | default dict }}
{{- $rule := .Values.prometheusRule | default dict }}
{{- $policy := .Values.networkPolicy | default dict }}
{{- if $monitor.enabled }}
{{- $login := required "serviceMonitor.secretName must name a secret with a username and a password" $monitor.secretName }}
{{- if and $policy.enabled (not $policy.monitors) }}
{{- fail "the NetworkPolicy would keep Prometheus out: name its pods in networkPolicy.monitors" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  labels: {{ include "flotilla.labels" (list . "node" $monitor.labels) }}
spec:
  selector:
    matchLabels: {app: "{{ $name }}", component: nodes}
  endpoints:
    - port: http
      scheme: {{ ternary "http" "https" (empty .Values.tlsSecretName) }}
      basicAuth:
        username: {name: {{ quote $login }}, key: username}
        password: {name: {{ quote $login }}, key: password}
      {{- with .Values.tlsSecretName }}
      tlsConfig:
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
        serverName: {{ $name }}-0.{{ include "flotilla.domain" $ }}
      {{- end }}
      # The job that the alerts name.
      relabelings:
        - {targetLabel: job, replacement: flotilla}
{{- end }}
{{- if $rule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  labels: {{ include "flotilla.labels" (list . "node" $rule.labels) }}
spec:
  {{- .Files.Get "files/alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
