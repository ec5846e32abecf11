# See docs/getting-started/containers.md.

image:
  repository: velodrome
  # Defaults to the chart's appVersion.
  tag: ""
  pullSecrets: []

# Nodes: at least three, so that the cluster survives the loss of one.
replicas: 3
# CPUs of each node. It runs one shard for each.
cores: 2
# Memory of each node. 75 % of it holds data.
memory: 2Gi

# A Secret with the keys `password` and `cluster-secret`. If empty, the chart creates one with random values and keeps them
# across upgrades. Tools that render without access to the cluster, such as Argo CD, need an existing one.
existingSecret: ""

persistence:
  # Writes an append-only log. Without it, the volume stores only the cluster's configuration.
  enabled: false
  size: 1Gi
  storageClass: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. All ports except HTTP then require TLS.
  existingSecret: ""
  # Whether clients must present a certificate.
  requireClientCertificates: false

zones:
  # Spreads pods, and the replicas of each key, across zones. Needs Kubernetes 1.35, which copies a node's zone to its pods.
  enabled: false

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

serviceMonitor:
  # Needs the Prometheus operator.
  enabled: false
  interval: 15s
  labels: {}

# The default profile blocks io_uring, so nodes fall back to epoll.
seccompProfile: {type: RuntimeDefault}

# Any other settings, such as `eviction: noeviction`.
settings: {}

nodeSelector: {}
tolerations: []
