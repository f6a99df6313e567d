{{- /* The scripts in files/hooks say what each hook does. Each may run any number of times. */}}
{{- $restore := .Values.restore | default dict }}
{{- if .Values.disableHooks }}
{{- if $restore.from }}
{{- fail "restore.from needs the hooks: remove disableHooks, or run `flotilla restore` yourself" }}
{{- end }}
{{- if include "flotilla.finishes" . }}
{{- fail "finishUpgrade needs the hooks: remove disableHooks, or run `flotilla upgrade --finish` in a pod" }}
{{- end }}
{{- else }}
{{- $name := include "flotilla.name" . }}
{{- $labels := include "flotilla.labels" (list . "hook" nil) }}

{{- $events := dict "check" "pre-install,pre-upgrade,pre-rollback" }}
{{- if $restore.from }}
{{- $_ := set $events "restore" "post-install,post-upgrade" }}
{{- end }}
{{- if include "flotilla.finishes" . }}
{{- $_ := set $events "finish" "post-upgrade" }}
{{- end }}
{{- /* The account, its Role and the scripts exist only while a hook runs. */}}
{{- $support := dict
  "helm.sh/hook" (values $events | join "," | splitList "," | uniq | sortAlpha | join ",")
  "helm.sh/hook-weight" "-1"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded,hook-failed" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-hook
  labels: {{ $labels }}
  annotations: {{ merge dict $support (include "flotilla.texts" ($restore.serviceAccountAnnotations | default dict) | fromJson) | toJson }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-hook
  labels: {{ $labels }}
  annotations: {{ toJson $support }}
rules:
  # Kubernetes can't limit `create` to names.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "flotilla.secret" . | quote }}, "{{ $name }}-active"]
    verbs: [get, patch]
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: ["data-{{ $name }}-0"], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["{{ $name }}"], verbs: [get, delete]}
  - {apiGroups: [apps], resources: [deployments], resourceNames: ["{{ $name }}-archiver"], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-hook
  labels: {{ $labels }}
  annotations: {{ toJson $support }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hook}
subjects: [{kind: ServiceAccount, name: {{ $name }}-hook, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-hook
  labels: {{ $labels }}
  annotations: {{ toJson $support }}
data:
  {{- (.Files.Glob "files/hooks/*").AsConfig | nindent 2 }}

{{- $plainLinks := include "flotilla.plainLinks" . }}
{{- $env := dict
  "NAME" $name
  "NAMESPACE" .Release.Namespace
  "DOMAIN" (include "flotilla.domain" .)
  "HOST" (include "flotilla.host" .)
  "FLOTILLA_AT" (include "flotilla.seeds" .)
  "IMAGE" (include "flotilla.image" .)
  "NODES" .Values.nodes
  "SECRET" (include "flotilla.secret" .)
  "MAKES_SECRET" (empty .Values.secretName)
  "PASSWORD_KEYS" (include "flotilla.passwordKeys" .)
  "TLS_SECRET" .Values.tlsSecretName
  "PLAIN_LINKS" $plainLinks
  "KEEPS_PLAIN_LINKS" .Values.keepPlainLinks
  "SPREADS" (include "flotilla.spreads" .)
  "FINISHES" (include "flotilla.finishes" .)
  "STORAGE_SIZE" .Values.storage.size
  "STORAGE_CLASS" .Values.storage.className
  "RESTORE_FROM" $restore.from
  "RESTORE_TIME" $restore.time
  "VALUES_HASH" (include "flotilla.valuesHash" .)
  "TMPDIR" "/scratch" }}
{{- range $hook, $when := $events }}
{{- $container := dict
  "command" (list "bash" (printf "/hooks/%s.sh" $hook))
  "resources" (include "flotilla.smallResources" $ | fromYaml) }}
{{- $volumes := dict
  "hooks" (dict "configMap" (dict "name" (printf "%s-hook" $name)))
  "scratch" (dict "emptyDir" dict) }}
{{- with $.Values.tlsSecretName }}
{{- /* Optional, so that the hook runs and can say that the Secret is missing. */}}
{{- $_ := set $volumes "tls" (dict "secret" (dict "secretName" . "optional" true)) }}
{{- end }}
{{- if eq $hook "restore" }}
{{- /* A restore replays the archive in memory, as a node would. */}}
{{- $_ := set $container "resources" ($.Values.resources | default dict) }}
{{- $_ = set $volumes "tmp" (include "flotilla.claimOrEmpty" $restore.claim | fromYaml) }}
{{- with $restore.secretName }}
{{- $_ = set $container "envFrom" (list (dict "secretRef" (dict "name" .))) }}
{{- end }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $hook }}
  labels: {{ $labels }}
  annotations:
    helm.sh/hook: {{ $when }}
    # A failed Job stays for an hour, since its log says what to do.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "flotilla.toolPod" (dict "root" $ "component" "hook" "container" $container "env" $env "volumes" $volumes
      "pod" (dict "restartPolicy" "Never" "serviceAccountName" (printf "%s-hook" $name) "terminationGracePeriodSeconds" 1)) | nindent 4 }}
{{- end }}
{{- end }}
