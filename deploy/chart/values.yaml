image:
  # The registry to which you have pushed the image.
  repository: localhost/flotilla
  # Default: the chart's appVersion.
  tag: ""
  pullSecrets: []

# The name of all objects, and their selector; a template. Default: the release's name. A subchart
# needs its own, such as "{{ .Release.Name }}-flotilla". A new name makes a new, empty cluster.
fullnameOverride: ""

# At least 3. Before you lower the number, `flotilla leave` the last pods.
nodes: 3

# An existing secret with the keys `secret` and `password`. Default: the objects' name.
secretName: ""
# An existing secret with tls.crt, tls.key and ca.crt. The certificate must name
# *.NAME-nodes.NAMESPACE.svc.CLUSTER_DOMAIN.
tlsSecretName: ""
clusterDomain: cluster.local

# Further flags of `flotilla serve`.
extraArgs: []
# Further variables of the container, as in a pod's `env`.
extraEnv: []

# Pods prefer an even spread over zones. With true, a pod waits until it can keep that spread.
requireZoneSpread: false
nodeSelector: {}
tolerations: []
podLabels: {}
podAnnotations: {}
# For the clients' Service.
serviceAnnotations: {}

# Continuous backup.
archive:
  enabled: false
  # s3://BUCKET/PATH
  url: ""
  # With a unit: a bare number means seconds.
  keep: 7d
  # The time between two uploads (1s), and the archiver's name in the cluster (archive).
  interval: ""
  name: ""
  # Further flags, such as --take-over.
  args: []
  # An existing volume claim for the spool, in place of an emptyDir.
  spoolClaim: ""
  # A schedule such as "0 4 * * *" on which the archive's end is replayed.
  drillSchedule: ""
  # An existing secret with variables such as AWS_ACCESS_KEY_ID, or an account with a role.
  secretName: ""
  serviceAccountName: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  # An existing secret with the `username` and `password` of a user with +flotilla|status.
  secretName: ""
  labels: {}

resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
storage:
  size: 10Gi
  className: ""
