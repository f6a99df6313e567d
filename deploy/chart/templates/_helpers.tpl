{{- /*
`helm upgrade --reuse-values` ignores this chart's defaults, so each value that a released chart
lacked may be nil, and must then act as its default.

Only "flotilla.plainLinks" and "flotilla.archiverImage" look at the cluster. Without a cluster, as
under Argo CD, the same values always give the same objects.
*/}}

{{- define "flotilla.name" -}}
{{ tpl (.Values.fullnameOverride | default .Release.Name) . }}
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
{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "flotilla.image" -}}
{{ .Values.image.repository }}:{{ include "flotilla.tag" . }}
{{- end }}

{{- /* Tells a hook whether the StatefulSet is of this rendering already. */}}
{{- define "flotilla.valuesHash" -}}
{{ list .Chart.Version .Values | toJson | sha256sum }}
{{- end }}

{{- /* A map whose values are text, as annotations must be, even after `--set name=1`. */}}
{{- define "flotilla.texts" -}}
{{- $texts := dict }}
{{- range $key, $value := . }}
{{- $_ := set $texts $key (toString $value) }}
{{- end }}
{{- toJson $texts }}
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
{{- merge $labels (index . 2 | default dict) ($root.Values.commonLabels | default dict) $standard | toJson }}
{{- end }}

{{- /* The labels of another object. They include versions, whose change must not restart a pod. */}}
{{- define "flotilla.labels" -}}
{{- $root := first . }}
{{- $versions := dict
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_")
  "app.kubernetes.io/version" (include "flotilla.tag" $root | splitList "@" | first | trunc 63) }}
{{- merge (include "flotilla.podLabels" . | fromJson) $versions | toJson }}
{{- end }}

{{- /* The fields that every pod has. */}}
{{- define "flotilla.commonPodFields" -}}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
{{- with .Values.podSecurityContext }}
securityContext: {{ toJson . }}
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
securityContext: {{ toJson . }}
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
- {{ toJson . }}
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
{{- set $affinity "podAntiAffinity" $apart | toJson }}
{{- end }}

{{- /* Not empty if finishUpgrade names the nodes' image. An older name must finish nothing. */}}
{{- define "flotilla.finishes" -}}
{{- if eq (toString .Values.finishUpgrade) (include "flotilla.tag" .) }}true{{ end }}
{{- end }}

{{- /*
The archiver keeps its version until the upgrade is finished, since a newer archiver may continue
the archive in a format that the older one can't continue after a rollback.
*/}}
{{- define "flotilla.archiverImage" -}}
{{- $name := include "flotilla.name" . }}
{{- $image := include "flotilla.image" . }}
{{- if .Values.archive.imageTag }}
{{- $image = printf "%s:%v" .Values.image.repository .Values.archive.imageTag }}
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
