# Numbers and booleans in each place where Kubernetes needs text, and a name of the greatest length.
x-map: &map {switch: false, count: 2592000}
x-variables: &variables [{name: SWITCH, value: false}, {name: COUNT, value: 2592000}]
fullnameOverride: a-name-of-fifty-two-characters-which-is-the-very-end
image: {tag: 20270109}
finishUpgrade: 20270109
commonLabels: {common: true}
podLabels: *map
podAnnotations: *map
nodeSelector: *map
serviceAnnotations: *map
service: {labels: *map}
storage: {size: 10000000000}
extraArgs: [--max-memory, 2000000000]
extraEnv: *variables
tolerations: [{key: spot, value: true, tolerationSeconds: 2592000}]
initContainers: [{name: first, args: [1, 2592000], env: *variables}]
sidecars: [{name: side, command: [sleep, 2592000], ports: [{containerPort: 80}]}]
podSecurityContext: {runAsUser: 1000660000, sysctls: [{name: net.core.somaxconn, value: 4096}]}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: fast, operator: In, values: [true]}]}]
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: *map}}
networkPolicy:
  enabled: true
  clients: [{podSelector: {matchLabels: *map}}]
  monitors: [{namespaceSelector: {matchLabels: *map}}]
archive:
  enabled: true
  url: s3://bucket/path
  keep: 2592000
  name: 20270109
  args: [--spool-size, 2000000000]
  imageTag: 20270108
  drillSchedule: "@daily"
restore: {from: s3://bucket/path, serviceAccountAnnotations: *map}
tools: {podLabels: *map, podAnnotations: *map, extraEnv: *variables}
