# See docs/getting-started/containers.md. values.schema.json rejects unknown values.

image:
  repository: velodrome
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of the StatefulSet and the Service. Defaults to the release's name.
fullnameOverride: ""

# Nodes: at least three, so that the cluster survives the loss of one.
replicas: 3
# CPUs of each node. It runs one shard for each.
cores: 2
# Memory of each node. 75 % of it holds data.
memory: 2Gi
# Requests and limits that override `cores` and `memory`. A CPU limit throttles the event loops.
resources: {}

# Any other settings, such as `eviction: noeviction`. Keys that have lost most of their replicas wait for those pods. A pure
# cache may prefer `unclean-failover: "yes"`, which serves them again after 30 s and can lose writes.
settings: {}

# A Secret with the keys `password` and `cluster-secret`, and NAME-password for each user. If empty, the chart creates one
# with random values and keeps them across upgrades. Tools that render without access to the cluster, such as Argo CD, need
# an existing one. To change the password, name another Secret with the same `cluster-secret`.
existingSecret: ""

# ACL users, which a Job creates or replaces after each install and upgrade. Removing one here does not delete it: add `off`
# to its permissions, or run ACL DELUSER.
#   shop:
#     permissions: "~shop:* +@read +@write -@dangerous"
#     existingSecret: shop    # optional: take the password from another Secret,
#     passwordKey: password   # or from another key
users: {}

persistence:
  # Writes an append-only log. Without it, the volume stores only the cluster's configuration.
  enabled: false
  # Defaults to four times the data plus 512Mi, or to 1Gi without persistence. An upgrade keeps the size.
  size: ""
  storageClass: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. All ports except HTTP then require TLS.
  # Give the certificate the name of the Service, NAME.NAMESPACE.svc, or a stopping pod cannot move its clients there.
  # In a running release, the peer port keeps its mode until all nodes are stopped.
  existingSecret: ""
  # Whether clients must present a certificate. The HTTP port then serves only probes and metrics.
  requireClientCertificates: false

service:
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

networkPolicy:
  # Closes the peer port to all but the nodes, and the client ports to all but `from`.
  enabled: false
  # The default is every pod of the namespace.
  from:
    - podSelector: {}
  # Who else may reach the HTTP port, such as a Prometheus in another namespace.
  metricsFrom: []

serviceMonitor:
  # Needs the Prometheus operator. It scrapes as the user `metrics`, who may only read metrics.
  enabled: false
  interval: 15s
  # The label `job`. The alerts select it, also if the nodes are scraped without this ServiceMonitor.
  job: velodrome
  labels: {}

prometheusRule:
  # The alerts of deploy/prometheus/rules.yml, for this release's pods. Needs the Prometheus operator.
  enabled: false
  labels: {}

backup:
  # A CronJob that runs `velodrome cluster backup`.
  enabled: false
  schedule: "0 3 * * *"
  # s3://BUCKET/PREFIX, or /backup with an existingClaim.
  destination: ""
  keep: 7
  # The nodes alert once the last backup is older.
  maxAge: 26h
  # A backup or restore that takes longer is stopped. A backup that cannot start within this time is skipped.
  deadlineSeconds: 21600
  # A Secret whose keys become variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL, AWS_REGION.
  existingSecret: ""
  # A PersistentVolumeClaim to mount at /backup.
  existingClaim: ""
  # The identity of the backup and restore Jobs, which the nodes do not share. The chart creates the account NAME-backup,
  # unless you name an existing one here, or set the top-level serviceAccountName and no annotations.
  serviceAccount:
    name: ""
    # Such as eks.amazonaws.com/role-arn.
    annotations: {}
  # The CAs to trust for the object store instead of the public ones: a PEM file in a ConfigMap or a Secret.
  caBundle:
    existingConfigMap: ""
    existingSecret: ""
    key: ca.crt
  extraArgs: []

# For `kubectl create job restore --from=cronjob/NAME-restore`, which has the identity and the volumes of `backup`.
restore:
  # One backup, or a series for its newest good one. With backup.enabled, it defaults to backup.destination.
  source: ""
  # Such as --dry-run, --merge or --keys-only.
  extraArgs: []

updates:
  # `helm upgrade` fails, and changes nothing, while a node is down or replicas are missing.
  restartCheck: true
  # Before `replicas` shrinks, the surplus nodes migrate their data and leave.
  leave: true
  # How long a deleted pod keeps running while the cluster cannot spare it.
  stopWaitSeconds: 600

# For the pods of all Jobs.
jobs:
  resources: {}
  podAnnotations: {}

zones:
  # Spreads pods, and the replicas of each key, across zones. Needs Kubernetes 1.35, which copies a node's zone to its pods.
  enabled: false

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# The default profile blocks io_uring, so nodes fall back to epoll.
seccompProfile: {type: RuntimeDefault}

# For all objects.
commonLabels: {}
# For the StatefulSet.
annotations: {}
podAnnotations: {}
podLabels: {}

affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# An existing account for the nodes. Grant access to the backups with backup.serviceAccount instead.
serviceAccountName: ""

extraEnv: []
extraVolumes: []
extraVolumeMounts: []
