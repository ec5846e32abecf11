# Prometheus alerting rules, with the same thresholds as the node's built-in alerts (--alert-*).
#
# Prometheus needs a job that scrapes the nodes' HTTP port:
#   scrape_configs:
#     - job_name: velodrome
#       static_configs: [{targets: ['localhost:8080']}]
#
# Check: promtool check rules rules.yml && promtool test rules rules_test.yml
groups:
  - name: velodrome
    rules:
      - alert: LowHitRatio
        expr: |
          (
            sum by (job, instance) (rate(velodrome_hits_total[5m]))
            / (
              sum by (job, instance) (rate(velodrome_hits_total[5m]))
              + sum by (job, instance) (rate(velodrome_misses_total[5m])) > 1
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
            sum by (job, instance, le) (rate(velodrome_request_duration_seconds_bucket[5m]))
          ) * 1000 > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'High p99 latency: {{ printf "%.1f" $value }} ms'
          description: 'Server-side p99 latency, including queue time, is above 5 ms on {{ $labels.instance }}. Check the slow log and hot keys.'

      # With an allkeys-* eviction policy, full memory is normal.
      - alert: HighMemory
        expr: |
          sum by (job, instance) (velodrome_memory_bytes)
          / on (job, instance) velodrome_memory_limit_bytes > 0.90
          and on (job, instance) velodrome_info{eviction=~"noeviction|volatile-.*"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'High memory usage: {{ $value | humanizePercentage }}'
          description: '{{ $labels.instance }} is near its memory limit. At the limit, writes may be rejected with OOM. Raise max-memory or change the eviction policy.'

      - alert: KeptMemoryHigh
        expr: velodrome_kept_bytes / velodrome_kept_limit_bytes > 0.80
        labels:
          severity: warning
        annotations:
          summary: 'Kept databases use {{ $value | humanizePercentage }} of their limit'
          description: 'At the limit, {{ $labels.instance }} rejects their writes with OOM. Look for a queue without workers, or raise keep-memory-max.'

      - alert: NodeDown
        expr: up{job="velodrome"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Node down for 30 s: {{ $labels.instance }}'
          description: 'Prometheus cannot scrape the node. Check its process and the network.'

      - alert: NodeDownInCluster
        expr: max by (job) (velodrome_nodes_down) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Nodes down for 30 s: {{ $value }}'
          description: 'Some nodes are unreachable from the rest of the cluster. `velodrome cluster status` lists them.'

      - alert: QueuesEvicted
        expr: increase(velodrome_evicted_queues_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} evicts lists or streams'
          description: 'If they were queues, their jobs are lost. Put them into --keep-databases, or set --eviction noeviction.'

      - alert: CertificateEnds
        expr: min by (job, instance) (velodrome_certificate_expires_timestamp_seconds) - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: 'The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}'
          description: 'Clients will reject the expired certificate. Replace the files; the node reloads them automatically.'

      - alert: SlowRebalance
        expr: max by (job) (velodrome_groups_misplaced) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Rebalance has taken 300 s: {{ $value }} slot groups remain to be migrated'
          description: 'Slot migration has been running for 5 minutes. `velodrome cluster status` shows its progress.'
