{{- /*
`helm upgrade --reuse-values` ignores this chart's defaults, so each value that a released chart
lacked may be nil, and must then act as its default.

Only "flotilla.plainLinks" and "flotilla.archiverImage" look at the cluster. Without a cluster, as
under Argo CD, the same values always give the same objects.
*/}}

{{- define "flotilla.name" -}}
{{ tpl (.Values.fullnameOverride | default .Release.Name) . }}
{{- end }}

{{- /* The name of the drill's CronJob, which may have 52 characters. A hash keeps long names apart. */}}
{{- define "flotilla.drillName" -}}
{{- $name := include "flotilla.name" . }}
{{- if gt (len $name) 46 }}{{ trunc 40 $name }}-{{ sha256sum $name | trunc 5 }}{{ else }}{{ $name }}{{ end }}-drill
{{- end }}

{{- /* The domain of the pods' host names. */}}
{{- define "flotilla.domain" -}}
{{ include "flotilla.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- /* The host name of the clients' Service. */}}
{{- define "flotilla.host" -}}
{{ include "flotilla.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- /* The addresses of the first three pods, or of the only one. */}}
{{- define "flotilla.seeds" -}}
{{- range $pod := until (min 3 .Values.nodes | int) }}
{{- if $pod }},{{ end }}{{ include "flotilla.name" $ }}-{{ $pod }}.{{ include "flotilla.domain" $ }}:7000
{{- end }}
{{- end }}

{{- define "flotilla.tag" -}}
{{ include "flotilla.text" (.Values.image.tag | default .Chart.AppVersion) }}
{{- end }}

{{- define "flotilla.image" -}}
{{ .Values.image.repository }}:{{ include "flotilla.tag" . }}
{{- end }}

{{- /* Tells a hook whether the StatefulSet is of this rendering already. */}}
{{- define "flotilla.valuesHash" -}}
{{ list .Chart.Version .Values | toJson | sha256sum }}
{{- end }}

{{- /* A value as text. Helm reads a file's numbers as floats, which it would print as 2.592e+06. */}}
{{- define "flotilla.text" -}}
{{ if kindIs "float64" . }}{{ toJson . }}{{ else }}{{ toString . }}{{ end }}
{{- end }}

{{- /* A map or a list whose values are text, as labels must be, even after `--set name=1`. */}}
{{- define "flotilla.texts" -}}
{{- if kindIs "slice" . }}
{{- $texts := list }}
{{- range . }}
{{- $texts = append $texts (include "flotilla.text" .) }}
{{- end }}
{{- toJson $texts }}
{{- else }}
{{- $texts := dict }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := set $texts $key (include "flotilla.text" $value) }}
{{- end }}
{{- end }}
{{- toJson $texts }}
{{- end }}
{{- end }}

{{- /* An operator's piece of a Kubernetes object as JSON, with text wherever Kubernetes needs text. */}}
{{- define "flotilla.object" -}}
{{- if kindIs "slice" . }}[
{{- range $place, $item := . }}{{ if $place }},{{ end }}{{ include "flotilla.object" $item }}{{ end }}]
{{- else if kindIs "map" . }}{
{{- $object := . }}
{{- range $place, $key := keys . | sortAlpha }}{{ if $place }},{{ end }}{{ toJson $key }}:
{{- $value := get $object $key }}
{{- if and $value (has $key (list "matchLabels" "labels" "annotations" "volumeAttributes" "values" "args" "command")) }}
{{- include "flotilla.texts" $value }}
{{- else if and (eq $key "value") (has (kindOf $value) (list "bool" "int64" "float64")) }}
{{- include "flotilla.text" $value | toJson }}
{{- else }}
{{- include "flotilla.object" $value }}
{{- end }}
{{- end }}}
{{- else }}
{{- toJson . }}
{{- end }}
{{- end }}

{{- /* The Secret that the operator may edit. */}}
{{- define "flotilla.secret" -}}
{{ .Values.secretName | default (include "flotilla.name" .) }}
{{- end }}

{{- define "flotilla.passwordKeys" -}}
{{ .Values.passwordKeys | default (list "password") | join " " }}
{{- end }}

{{- /*
The source of a volume with the files `secret` and `password`. With hooks that is a copy, which a
hook writes after it has checked and applied a change. So a pod that restarts after an edit of the
operator's Secret still agrees with the other pods. Takes the root and the files' names.
*/}}
{{- define "flotilla.secretSource" -}}
{{- $root := first . }}
{{- $secret := printf "%s-active" (include "flotilla.name" $root) }}
{{- $keys := dict "secret" "secret" "password" "password" }}
{{- if $root.Values.disableHooks }}
{{- $secret = include "flotilla.secret" $root }}
{{- $_ := set $keys "password" (include "flotilla.passwordKeys" $root | splitList " " | first) }}
{{- end }}
{{- $items := list }}
{{- range rest . }}
{{- $items = append $items (dict "key" (get $keys .) "path" .) }}
{{- end }}
{{- dict "secretName" $secret "items" $items | toJson }}
{{- end }}

{{- /*
The labels of a pod. Takes the root, the component and the user's labels. `app` is the selector of
the released charts, which an upgrade can't change.
*/}}
{{- define "flotilla.podLabels" -}}
{{- $root := index . 0 }}
{{- $component := index . 1 }}
{{- $name := include "flotilla.name" $root }}
{{- $labels := dict "app" (eq $component "node" | ternary $name (printf "%s-%s" $name $component)) }}
{{- $standard := dict
  "app.kubernetes.io/name" $root.Chart.Name
  "app.kubernetes.io/instance" $root.Release.Name
  "app.kubernetes.io/component" $component
  "app.kubernetes.io/managed-by" $root.Release.Service }}
{{- $own := include "flotilla.texts" (index . 2 | default dict) | fromJson }}
{{- $common := include "flotilla.texts" ($root.Values.commonLabels | default dict) | fromJson }}
{{- merge $labels $own $common $standard | toJson }}
{{- end }}

{{- /* The labels of another object. They include versions, whose change must not restart a pod. */}}
{{- define "flotilla.labels" -}}
{{- $root := first . }}
{{- $versions := dict
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_")
  "app.kubernetes.io/version" (include "flotilla.tag" $root | splitList "@" | first | trunc 63 | trimAll "-._") }}
{{- merge (include "flotilla.podLabels" . | fromJson) $versions | toJson }}
{{- end }}

{{- /* The fields that every pod has. */}}
{{- define "flotilla.commonPodFields" -}}
{{- with .Values.nodeSelector }}
nodeSelector: {{ include "flotilla.texts" . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ include "flotilla.object" . }}
{{- end }}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
{{- with .Values.podSecurityContext }}
securityContext: {{ include "flotilla.object" . }}
{{- else }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- end }}

{{- /* The fields that every container has. */}}
{{- define "flotilla.commonContainerFields" -}}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- with .Values.securityContext }}
securityContext: {{ include "flotilla.object" . }}
{{- else }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
{{- end }}

{{- /* Writes a list's items as those of a YAML list. */}}
{{- define "flotilla.items" -}}
{{- range . }}
- {{ include "flotilla.object" . }}
{{- end }}
{{- end }}

{{- /* The source of the volume at /tmp. Takes a claim's name, or nothing. */}}
{{- define "flotilla.claimOrEmpty" -}}
{{- if . }}persistentVolumeClaim: {claimName: {{ quote . }}}{{ else }}emptyDir: {}{{ end }}
{{- end }}

{{- /*
Not empty if nodes with TLS must still link to nodes without: during the upgrade that turns TLS on,
during each upgrade that interrupts that one, and before TLS is turned off. Unless keepPlainLinks is
set, the nodes themselves end plain links once all of them have TLS.
*/}}
{{- define "flotilla.plainLinks" -}}
{{- if and .Values.tlsSecretName (not .Values.tlsOnly) }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "flotilla.name" .) }}
{{- if or .Values.allowPlainLinks .Values.keepPlainLinks }}true
{{- else if dig "status" "readyReplicas" 0 $live }}
{{- $args := (first $live.spec.template.spec.containers).args }}
{{- $isRolling := ne $live.status.currentRevision $live.status.updateRevision }}
{{- $lacksTls := not (has "--tls-cert=/tls/tls.crt" $args) }}
{{- if or $lacksTls (and $isRolling (has "--allow-plain-links" $args)) }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Not empty if each node needs a machine of its own. */}}
{{- define "flotilla.spreads" -}}
{{- if ne (toString .Values.requireMachineSpread) "false" }}true{{ end }}
{{- end }}

{{- /* The operator's affinity, with the rule that keeps the nodes on different machines. */}}
{{- define "flotilla.affinity" -}}
{{- $selector := dict "matchLabels" (dict "app" (include "flotilla.name" .)) }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $kind := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- if not (include "flotilla.spreads" .) }}
{{- $rule = dict "weight" 100 "podAffinityTerm" $rule }}
{{- $kind = "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- end }}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- $_ := set $apart $kind (append (get $apart $kind | default list) $rule) }}
{{- include "flotilla.object" (set $affinity "podAntiAffinity" $apart) }}
{{- end }}

{{- /* Not empty if finishUpgrade names the nodes' image. An older name must finish nothing. */}}
{{- define "flotilla.finishes" -}}
{{- if eq (include "flotilla.text" .Values.finishUpgrade) (include "flotilla.tag" .) }}true{{ end }}
{{- end }}

{{- /*
The archiver keeps its version until the upgrade is finished, since a newer archiver may continue
the archive in a format that the older one can't continue after a rollback.
*/}}
{{- define "flotilla.archiverImage" -}}
{{- $name := include "flotilla.name" . }}
{{- $image := include "flotilla.image" . }}
{{- if .Values.archive.imageTag }}
{{- $image = printf "%s:%s" .Values.image.repository (include "flotilla.text" .Values.archive.imageTag) }}
{{- else if not (or .Values.disableHooks (include "flotilla.finishes" .)) }}
{{- $nodes := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $archiver := lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-archiver" $name) }}
{{- /* The image of a failed install may be the mistake that this upgrade mends. */}}
{{- if and $archiver (dig "status" "readyReplicas" 0 $nodes) }}
{{- $image = (first $archiver.spec.template.spec.containers).image }}
{{- end }}
{{- end }}
{{- $image }}
{{- end }}
