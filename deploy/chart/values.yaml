image:
  # The registry to which you have pushed the image.
  repository: localhost/flotilla
  # Default: the chart's appVersion.
  tag: ""
  pullSecrets: []

# At least 3. Before you lower the number, `flotilla leave` the last pods.
nodes: 3

# An existing secret with the keys `secret` and `password`. Default: the release's name.
secretName: ""
# An existing secret with tls.crt, tls.key and ca.crt. The certificate must name
# *.RELEASE-nodes.NAMESPACE.svc.CLUSTER_DOMAIN.
tlsSecretName: ""
clusterDomain: cluster.local

# Further flags of `flotilla serve`.
extraArgs: []

resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
storage:
  size: 10Gi
  className: ""
