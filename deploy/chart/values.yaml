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
  keep: 7d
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
