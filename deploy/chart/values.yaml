# docs/kubernetes.md explains each routine change. values.schema.json refuses unknown names.

image:
  # The registry to which you have pushed the image.
  repository: localhost/flotilla
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: ""
  pullSecrets: []

# Set this to the image's tag once all nodes run that image, and you won't roll back. The archiver
# then gets the image too, and the cluster turns on the new version's features.
finishUpgrade: ""

# The name of all objects, and their selector; a template. Default: the release's name. A subchart
# needs its own, such as "{{ .Release.Name }}-flotilla". A new name makes a new, empty cluster.
fullnameOverride: ""
# Labels of all objects and pods.
commonLabels: {}
clusterDomain: cluster.local

# 1 for development, otherwise at least 3. A lower number moves the data off the last pods first.
nodes: 3

# An existing Secret with the key `secret`, by which nodes know each other, and the passwords.
# Default: a Secret with the objects' name, in which the chart generates each missing key.
secretName: ""
# The keys of that Secret whose values are valid passwords. The chart's own tools use the first.
passwordKeys: [password]

# An existing Secret with tls.crt, tls.key and ca.crt. The certificate must be valid for servers and
# for clients, and name both *.NAME-nodes.NAMESPACE.svc.CLUSTER_DOMAIN (for the nodes) and
# NAME.NAMESPACE.svc.CLUSTER_DOMAIN (for the clients). Clients may still connect without TLS.
tlsSecretName: ""
# Reject clients that don't use TLS.
tlsOnly: false
# Let nodes link without TLS until all of them have TLS. `helm upgrade` does this by itself when it
# turns TLS on. Set it to turn TLS on with Argo CD.
allowPlainLinks: false
# Let nodes link without TLS even then. Set it for one upgrade before you turn TLS off.
keepPlainLinks: false

# The requests fit a laptop. In production, request one CPU and as much memory as the limit. A node
# takes 80 % of the memory limit as its --max-memory.
resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 2Gi}
storage:
  size: 10Gi
  className: ""

# More flags of `flotilla serve`.
extraArgs: []
# These are added to the lists of the nodes' pod, and have the form of Kubernetes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
sidecars: []

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# An existing account. The nodes need no permissions.
serviceAccountName: ""
# Pods prefer an even spread over zones. With true, a pod waits until it can keep that spread.
requireZoneSpread: false
# A pod waits until it gets a machine of its own. With false, as for a trial on one machine, pods
# only prefer that, and the loss of one machine may take all replicas of a key.
requireMachineSpread: true
# The chart adds its rule for machines to this affinity.
affinity: {}
# Each of these three replaces the chart's own value. On OpenShift, which assigns the user itself:
# podSecurityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
topologySpreadConstraints: []
podSecurityContext: {}
securityContext: {}
# Fields such as `timeoutSeconds` that override those of the chart's probes.
startupProbe: {}
readinessProbe: {}
livenessProbe: {}

# The clients' Service.
serviceAnnotations: {}
service:
  type: ClusterIP
  labels: {}
  nodePort: null
  # More fields of the Service's spec, such as loadBalancerSourceRanges.
  spec: {}

# Admits only the peers below, and the release's own pods. Each list has the form of `from`.
networkPolicy:
  enabled: false
  # These may use the Redis ports. Default: the pods of the release's namespace.
  clients: []
  # These may use the HTTP port, which serves metrics and also backups.
  monitors: []

# Continuous backup.
archive:
  enabled: false
  # s3://BUCKET/PATH, or a directory below /tmp if there is a spoolClaim.
  url: ""
  # With a unit: a bare number means seconds.
  keep: 7d
  # The time between two uploads (1s), and the archiver's name in the cluster (archive).
  interval: ""
  name: ""
  # More flags, such as --take-over.
  args: []
  # An existing volume claim, mounted at /tmp in place of an emptyDir. The spool is there.
  spoolClaim: ""
  # A schedule such as "0 4 * * *" on which the archive's end is replayed.
  drillSchedule: ""
  # An existing Secret with variables such as AWS_ACCESS_KEY_ID, or an account with a role.
  secretName: ""
  serviceAccountName: ""
  # Default: the tag that the archiver runs now, until finishUpgrade. Argo CD can't see that tag, so
  # name it here during an upgrade.
  imageTag: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# Fills a new release from an archive or a backup, once.
restore:
  # s3://BUCKET/PATH, or a directory below /tmp if there is a claim.
  from: ""
  # A point in time, such as 2027-01-03T14:05:00Z. Default: the archive's end.
  time: ""
  # An existing volume claim, mounted at /tmp.
  claim: ""
  # An existing Secret with variables such as AWS_ACCESS_KEY_ID.
  secretName: ""
  # Annotations of the hooks' service account, by which it gets a role for the store.
  serviceAccountAnnotations: {}

# For the pods of the hooks, `helm test`, the archiver and the drill. These pods also have the
# nodes' nodeSelector, tolerations and security contexts.
tools:
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  # Of the hooks and the test. Default: requests of 100m and 64Mi, and a limit of 512Mi.
  resources: {}

# Hooks make the Secret, refuse unsafe changes, and move data off pods that go. Turn them off if you
# may not create a Role, if a parent chart makes the Secrets, or if you apply the output of
# `helm template` yourself. Those steps are then yours.
disableHooks: false

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  # An existing Secret with the `username` and `password` of a user with +flotilla|status.
  secretName: ""
  labels: {}
# The alerts of files/alerts.yml.
prometheusRule:
  enabled: false
  labels: {}
