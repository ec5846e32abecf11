# Prometheus alerting rules. Those for faults follow the node's built-in alerts, and so its settings (--alert-*).
#
# Prometheus needs a job that scrapes the nodes' HTTP port:
#   scrape_configs:
#     - job_name: velodrome
#       scrape_interval: 5s
#       static_configs: [{targets: ['localhost:8080']}]
#
# Every rule keeps the label `namespace`, if the targets have it, because Alertmanager routes by it.
#
# Check: promtool check rules rules.yml && promtool test rules rules_test.yml
groups:
  - name: velodrome
    interval: 5s
    rules:
      - alert: LowHitRatio
        expr: |
          (
            sum by (namespace, job, instance) (rate(velodrome_hits_total[5m]))
            / (
              sum by (namespace, job, instance) (rate(velodrome_hits_total[5m]))
              + sum by (namespace, job, instance) (rate(velodrome_misses_total[5m])) > 1
            )
          ) < 0.90
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Low cache hit ratio: {{ $value | humanizePercentage }}'
          description: 'The hit ratio of {{ $labels.instance }} is below 90 %. If it is evicting keys, raise max-memory.'

      - alert: HighLatency
        expr: |
          histogram_quantile(0.99,
            sum by (namespace, job, instance, le) (rate(velodrome_request_duration_seconds_bucket[5m]))
          ) * 1000 > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'High p99 latency: {{ printf "%.1f" $value }} ms'
          description: 'The p99 latency, until replies can be sent, is above 5 ms on {{ $labels.instance }}. velodrome doctor says what requests wait for.'

      # With an allkeys-* eviction policy, full memory is normal.
      - alert: HighMemory
        expr: |
          sum by (namespace, job, instance) (velodrome_memory_bytes)
          / on (namespace, job, instance) velodrome_memory_limit_bytes > 0.90
          and on (namespace, job, instance) velodrome_info{eviction=~"noeviction|volatile-.*"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'High memory usage: {{ $value | humanizePercentage }}'
          description: '{{ $labels.instance }} is near its memory limit. At the limit, writes may be rejected with OOM. Raise max-memory or change the eviction policy.'

      - alert: KeptMemoryHigh
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="kept-memory"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'The kept databases of {{ $labels.instance }} are near their limit'
          description: 'Look for a queue without workers, or raise keep-memory-max with CONFIG SET.'

      - alert: NodeDown
        expr: up{job="velodrome"} == 0
        for: 5s
        labels:
          severity: critical
        annotations:
          summary: 'Node down: {{ $labels.instance }}'
          description: 'Prometheus cannot scrape the node. Check its process and the network.'

      # Service discovery drops the targets of deleted pods, and all other alerts resolve with them. The first half
      # notices one namespace among several, for an hour.
      - alert: AllNodesDown
        expr: |
          (
            count by (namespace, job) (count_over_time(up{job="velodrome"}[1h]))
            unless on (namespace, job) up{job="velodrome"} == 1
          )
          or on (job) absent(up{job="velodrome"})
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'All nodes are down'
          description: 'Prometheus scrapes no node. Check that the pods or processes exist, and the scrape configuration.'

      - alert: SlotsUnserved
        expr: max by (namespace, job) (velodrome_slots_unserved and on (namespace, job, instance) velodrome_alert_firing{alert="slots-unserved"} == 1)
        labels:
          severity: critical
        annotations:
          summary: 'Requests fail: {{ $value }} slots are not served'
          description: 'Start the nodes that are down, or repair the network to them. Run velodrome cluster forget NODE only for a node that is known to be stopped for good: one that is cut off may still be serving.'

      - alert: NodeDownInCluster
        expr: max by (namespace, job) (velodrome_nodes_down and on (namespace, job, instance) velodrome_alert_firing{alert="node-down"} == 1)
        labels:
          severity: critical
        annotations:
          summary: 'Nodes down: {{ $value }}'
          description: 'Restart the node, or repair the network to it. If it is known to be stopped for good, run velodrome cluster forget NODE and add a new one.'

      - alert: NoRaftLeader
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="no-leader"} == 1)
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has no Raft leader'
          description: 'Start a majority of the nodes, and check that they reach each other on the peer port.'

      - alert: NodeNotJoined
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="not-joined"} == 1)
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has not joined its cluster'
          description: 'The server log shows which peers the node is waiting for, and why. Start them, check --peers or --join, and run velodrome cluster forget for each node that will not come back.'

      - alert: DiskFull
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="disk-full"} == 1)
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }} is full'
          description: 'Free space on the disk of --data-dir, or enlarge it. The node recovers without a restart.'

      - alert: SnapshotFailed
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="snapshot-failed"} == 1)
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} cannot write a snapshot'
          description: 'The server log has the cause. Check the space and the permissions of --data-dir, then run BGSAVE.'

      - alert: WritesRefused
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="writes-refused"} == 1)
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} refuses every write, because of min-replicas-to-write'
          description: 'Start the missing replicas, or run CONFIG SET min-replicas-to-write 0. After a cutover, do that only if the applications are to write here again.'

      - alert: RequestsFailing
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="requests-failing"} == 1)
        labels:
          severity: critical
        annotations:
          summary: 'Requests fail on {{ $labels.instance }}; velodrome_errors_total has the codes'
          description: 'Cure the other alerts first. velodrome doctor has the cure for each code.'

      - alert: QueuesEvicted
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="queue-eviction"} == 1)
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} evicts keys while it has queues'
          description: 'Give the queues a database of their own and set --keep-databases, or set --eviction volatile-lru or noeviction. If no list or stream has jobs, set --alert-queue-eviction no.'

      - alert: CertificateExpired
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="certificate-expired"} == 1)
        labels:
          severity: critical
        annotations:
          summary: 'The TLS certificate of {{ $labels.instance }} has expired'
          description: 'Replace the certificate files: the node reloads them automatically.'

      - alert: UnderReplicated
        expr: max by (namespace, job) (velodrome_alert_firing{alert="under-replicated"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'Some keys have fewer replicas than --replicas'
          description: 'With fewer nodes than --replicas, add a node with --join. Otherwise wait for the resynchronisation: velodrome cluster status shows its progress.'

      - alert: NodeSick
        expr: max by (namespace, job) (velodrome_alert_firing{alert="node-sick"} == 1)
        labels:
          severity: critical
        annotations:
          summary: 'A node is up, but cannot write'
          description: 'Repair its disk, or restart it if a shard has stalled. Restart no other node until velodrome cluster restart-check allows it.'

      - alert: ReplicaOutOfSync
        expr: max by (namespace, job) (velodrome_alert_firing{alert="replica-out-of-sync"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'A replica lags or resynchronises'
          description: 'Check the network, CPU, disk and memory limit of that node. Restart no other node until velodrome cluster restart-check allows it.'

      - alert: NodeFlapping
        expr: max by (namespace, job) (velodrome_alert_firing{alert="node-flapping"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'A node fails repeatedly; velodrome doctor names it'
          description: 'Look for crashes in its server log, for out-of-memory kills and failed liveness probes, and for an overloaded host.'

      - alert: LinkDown
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="link-down"} == 1)
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot reach another node directly'
          description: 'Check the routes and firewalls between the nodes: the peer port needs TCP and UDP in both directions.'

      - alert: PacketLoss
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="packet-loss"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'Packet loss between {{ $labels.instance }} and other nodes'
          description: 'Check the network between the nodes for errors and congestion, for example with mtr and ip -s link.'

      - alert: SlowNetwork
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="slow-network"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'Slow network between {{ $labels.instance }} and other nodes'
          description: 'Check the network between the nodes, or move them closer together. If they are meant to be far apart, raise --alert-round-trip-ms.'

      - alert: ClockSkew
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="clock-skew"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'The clock of {{ $labels.instance }} differs from another node''s'
          description: 'Synchronise the clocks of all nodes, for example with chrony.'

      - alert: LowDiskSpace
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="disk-space"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.instance }} is almost full'
          description: 'Free space on the disk of --data-dir, or enlarge it.'

      - alert: SlowDisk
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="slow-disk"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.instance }} is slow'
          description: 'Find what else uses the disk with iostat, or move --data-dir to a faster one.'

      - alert: MixedVersions
        expr: max by (namespace, job) (velodrome_alert_firing{alert="mixed-versions"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'The nodes run different versions'
          description: 'Finish the rolling upgrade, or roll it back.'

      - alert: UncleanFailover
        expr: max by (namespace, job) (velodrome_alert_firing{alert="unclean-failover"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'A failover may have lost acknowledged writes'
          description: 'Reload or check the data that must not be lost. To prevent this, use three replicas with --appendonly, and leave --unclean-failover at auto.'

      - alert: NodeStandby
        expr: max by (namespace, job) (velodrome_alert_firing{alert="node-standby"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'A node has no data, because spreading would slow down the transactions of a database'
          description: 'To use all nodes, keep that database on one of them with velodrome cluster colocate DATABASE, or accept slower transactions with velodrome cluster primaries spread.'

      - alert: FlagOverridden
        expr: max by (namespace, job) (velodrome_alert_firing{alert="flag-overridden"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'A flag has no effect: velodrome cluster settings names it'
          description: 'Start all nodes with the value that you want. If the cluster keeps its own, run velodrome cluster unset with the name of the setting.'

      - alert: CertificateEnds
        expr: max by (namespace, job, instance) (velodrome_alert_firing{alert="certificate-expires"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'The TLS certificate of {{ $labels.instance }} expires within 14 days'
          description: 'Replace the certificate files: the node reloads them automatically.'

      - alert: BackupFailedOrOverdue
        expr: max by (namespace, job) (velodrome_alert_firing{alert="backup"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'The last backup has failed, or is too old'
          description: 'Check the job that runs velodrome cluster backup. The next complete backup resolves this.'

      - alert: SlowRebalance
        expr: max by (namespace, job) (velodrome_alert_firing{alert="rebalance"} == 1)
        labels:
          severity: warning
        annotations:
          summary: 'Slot migration takes too long'
          description: 'velodrome cluster status shows the progress. If there is none, check whether a receiving node is out of memory.'
