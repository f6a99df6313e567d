{{- $archive := .Values.archive | default dict }}
{{- if $archive.enabled }}
{{- $name := include "flotilla.name" . }}
{{- $url := required "archive.url must be s3://BUCKET/PATH" $archive.url }}
{{- $isDirectory := not (hasPrefix "s3://" $url) }}
{{- $hasVolume := $archive.spoolClaim }}
{{- range (.Values.tools | default dict).extraVolumeMounts }}
{{- $hasVolume = or $hasVolume (hasPrefix .mountPath $url) }}
{{- end }}
{{- if and $isDirectory (not $hasVolume) }}
{{- fail "an archive in a directory would be lost with the archiver's pod: set archive.spoolClaim, or use s3://" }}
{{- end }}
{{- $image := include "flotilla.archiverImage" . }}
{{- $spool := include "flotilla.claimOrEmpty" $archive.spoolClaim | fromYaml }}

{{- /* The archiver stores its spool and frees its lease, but may be killed at any time. */}}
{{- $pod := dict "automountServiceAccountToken" false "terminationGracePeriodSeconds" 10 }}
{{- with $archive.serviceAccountName }}
{{- $_ := set $pod "serviceAccountName" . }}
{{- end }}
{{- $container := dict "resources" ($archive.resources | default dict) }}
{{- with $archive.secretName }}
{{- $_ := set $container "envFrom" (list (dict "secretRef" (dict "name" .))) }}
{{- end }}

{{- $args := list "backup" "--follow"
  (printf "--to=%s" $url)
  (printf "--keep=%s" (include "flotilla.text" ($archive.keep | default "7d")))
  (printf "--at=%s" (include "flotilla.seeds" .))
  "--password-file=/secrets/password"
  "--spool=/tmp/spool" }}
{{- with $archive.interval }}
{{- $args = append $args (printf "--interval=%s" (include "flotilla.text" .)) }}
{{- end }}
{{- with $archive.name }}
{{- $args = append $args (printf "--name=%s" (include "flotilla.text" .)) }}
{{- end }}
{{- $args = concat $args (include "flotilla.texts" ($archive.args | default list) | fromJsonArray) }}
{{- /* While some nodes may lack TLS, an archiver with TLS could not take a base backup. */}}
{{- if and .Values.tlsSecretName (not (include "flotilla.plainLinks" .)) }}
{{- $args = append $args "--tls-ca=/tls/ca.crt" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archiver
  labels: {{ include "flotilla.labels" (list . "archiver" nil) }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: "{{ $name }}-archiver"}
  template:
    {{- include "flotilla.toolPod" (dict "root" . "component" "archiver" "image" $image "pod" $pod
      "container" (merge (dict "args" $args) $container)
      "volumes" (merge (dict "tmp" $spool) (include "flotilla.loginVolumes" . | fromYaml))) | nindent 4 }}
{{- if $archive.drillSchedule }}
{{- $drillPod := merge (dict "restartPolicy" "Never") $pod }}
{{- $volumes := dict "scratch" (dict "emptyDir" dict) }}
{{- if and $isDirectory $archive.spoolClaim }}
{{- /* The archive lies in the archiver's claim, which only one machine may be able to mount. */}}
{{- $_ := set $volumes "tmp" $spool }}
{{- $beside := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app" (printf "%s-archiver" $name))) }}
{{- $_ = set $drillPod "affinity" (dict "podAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $beside))) }}
{{- end }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "flotilla.drillName" . }}
  labels: {{ include "flotilla.labels" (list . "drill" nil) }}
spec:
  schedule: {{ quote $archive.drillSchedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        {{- include "flotilla.toolPod" (dict "root" . "component" "drill" "image" $image "pod" $drillPod
          "container" (merge (dict "args" (list "backup" (printf "--verify=%s" $url) "--drill")) $container)
          "env" (dict "TMPDIR" "/scratch") "volumes" $volumes) | nindent 8 }}
{{- end }}
{{- end }}
