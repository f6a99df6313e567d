{{- /*
The template of a pod that runs a tool: a hook, the test, the archiver or the drill. Takes:

  root, component    the chart's root, and the name that labels the pod
  image              default: that of the nodes
  pod, container     more fields of the pod's spec and of its container
  env                a map of variables
  volumes            a map from a directory's name, such as "tmp", to its volume's source
*/}}
{{- define "flotilla.toolPod" -}}
{{- $tools := .root.Values.tools | default dict -}}
metadata:
  labels: {{ include "flotilla.podLabels" (list .root .component $tools.podLabels) }}
  {{- with $tools.podAnnotations }}
  annotations: {{ include "flotilla.texts" . }}
  {{- end }}
spec:
  {{- include "flotilla.commonPodFields" .root | trim | nindent 2 }}
  {{- toYaml .pod | nindent 2 }}
  containers:
    - name: {{ .component }}
      image: {{ .image | default (include "flotilla.image" .root) }}
      {{- include "flotilla.commonContainerFields" .root | trim | nindent 6 }}
      {{- toYaml .container | nindent 6 }}
      {{- if or .env $tools.extraEnv }}
      env:
        {{- range $variable, $value := .env }}
        - {name: {{ $variable }}, value: {{ include "flotilla.text" ($value | default "") | toJson }}}
        {{- end }}
        {{- include "flotilla.items" $tools.extraEnv | indent 8 }}
      {{- end }}
      volumeMounts:
        {{- range $directory, $_ := .volumes }}
        - {name: {{ $directory }}, mountPath: /{{ $directory }}}
        {{- end }}
        {{- include "flotilla.items" $tools.extraVolumeMounts | indent 8 }}
  volumes:
    {{- range $directory, $source := .volumes }}
    - {{ merge (dict "name" $directory) $source | toJson }}
    {{- end }}
    {{- include "flotilla.items" $tools.extraVolumes | indent 4 }}
{{- end }}

{{- /* The volumes with which a tool logs in: the password, and the CA if there is TLS. */}}
{{- define "flotilla.loginVolumes" -}}
secrets:
  secret: {{ include "flotilla.secretSource" (list . "password") }}
{{- with .Values.tlsSecretName }}
tls:
  secret:
    secretName: {{ quote . }}
    items: [{key: ca.crt, path: ca.crt}]
{{- end }}
{{- end }}

{{- /* The resources of a hook and of the test. */}}
{{- define "flotilla.smallResources" -}}
{{- with (.Values.tools | default dict).resources }}{{ toYaml . }}{{ else -}}
requests: {cpu: 100m, memory: 64Mi}
limits: {memory: 512Mi}
{{- end }}
{{- end }}
