# promtool test rules rules_test.yml
rule_files:
  - rules.yml

evaluation_interval: 15s

tests:
  - name: an unhealthy node
    interval: 15s
    input_series:
      - series: 'velodrome_hits_total{job="velodrome", instance="a", core="0"}'
        values: '0+400x60'
      - series: 'velodrome_hits_total{job="velodrome", instance="a", core="1"}'
        values: '0+400x60'
      - series: 'velodrome_misses_total{job="velodrome", instance="a", core="0"}'
        values: '0+200x60'
      - series: 'velodrome_request_duration_seconds_bucket{job="velodrome", instance="a", le="0.004096"}'
        values: '0+900x60'
      - series: 'velodrome_request_duration_seconds_bucket{job="velodrome", instance="a", le="0.008192"}'
        values: '0+1000x60'
      - series: 'velodrome_request_duration_seconds_bucket{job="velodrome", instance="a", le="+Inf"}'
        values: '0+1000x60'
      - series: 'velodrome_memory_bytes{job="velodrome", instance="a", core="0"}'
        values: '480x60'
      - series: 'velodrome_memory_bytes{job="velodrome", instance="a", core="1"}'
        values: '470x60'
      - series: 'velodrome_info{job="velodrome", instance="a", eviction="noeviction"}'
        values: '1x60'
      - series: 'velodrome_memory_limit_bytes{job="velodrome", instance="a"}'
        values: '1000x60'
      - series: 'velodrome_nodes_down{job="velodrome", instance="a"}'
        values: '1x60'
      - series: 'velodrome_groups_misplaced{job="velodrome", instance="a"}'
        values: '3x60'
      - series: 'up{job="velodrome", instance="b"}'
        values: '0x60'
      # The test's clock starts at the Unix epoch.
      - series: 'velodrome_certificate_expires_timestamp_seconds{job="velodrome", instance="a"}'
        values: '172920x60'
      - series: 'velodrome_certificate_expires_timestamp_seconds{job="velodrome", instance="b"}'
        values: '1720000x60'
    alert_rule_test:
      - eval_time: 2m
        alertname: CertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome, instance: a}
            exp_annotations:
              summary: 'The TLS certificate of a expires in 2d 0h 0m 0s'
              description: 'Clients will reject the expired certificate. Replace the files; the node reloads them automatically.'
      - eval_time: 12m
        alertname: LowHitRatio
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome, instance: a}
            exp_annotations:
              summary: 'Low cache hit ratio: 80%'
              description: 'The hit ratio of a is below 90 %. If it is evicting keys, raise max-memory.'
      - eval_time: 12m
        alertname: HighLatency
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome, instance: a}
            exp_annotations:
              summary: 'High p99 latency: 7.8 ms'
              description: 'Server-side p99 latency, including queue time, is above 5 ms on a. Check the slow log and hot keys.'
      - eval_time: 12m
        alertname: HighMemory
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome, instance: a}
            exp_annotations:
              summary: 'High memory usage: 95%'
              description: 'a is near its memory limit. At the limit, writes may be rejected with OOM. Raise max-memory or change the eviction policy.'
      - eval_time: 15s
        alertname: NodeDown
        exp_alerts: []
      - eval_time: 30s
        alertname: NodeDown
        exp_alerts:
          - exp_labels: {severity: critical, job: velodrome, instance: b}
            exp_annotations:
              summary: 'Node down for 30 s: b'
              description: 'Prometheus cannot scrape the node. Check its process and the network.'
      - eval_time: 30s
        alertname: NodeDownInCluster
        exp_alerts:
          - exp_labels: {severity: critical, job: velodrome}
            exp_annotations:
              summary: 'Nodes down for 30 s: 1'
              description: 'Some nodes are unreachable from the rest of the cluster. `velodrome cluster status` lists them.'
      - eval_time: 4m
        alertname: SlowRebalance
        exp_alerts: []
      - eval_time: 5m
        alertname: SlowRebalance
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome}
            exp_annotations:
              summary: 'Rebalance has taken 300 s: 3 slot groups remain to be migrated'
              description: 'Slot migration has been running for 5 minutes. `velodrome cluster status` shows its progress.'

  - name: a backup that fails and becomes overdue, and one without a schedule
    interval: 1m
    input_series:
      - series: 'velodrome_backup_age_seconds{job="velodrome", instance="a"}'
        values: '0+60x10'
      - series: 'velodrome_backup_max_age_seconds{job="velodrome", instance="a"}'
        values: '300x10'
      - series: 'velodrome_backup_failed{job="velodrome", instance="a"}'
        values: '0x2 1x7'
      - series: 'velodrome_backup_age_seconds{job="manual", instance="b"}'
        values: '0+60x10'
      - series: 'velodrome_backup_max_age_seconds{job="manual", instance="b"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: BackupFailed
        exp_alerts: []
      - eval_time: 4m
        alertname: BackupFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome}
            exp_annotations:
              summary: 'The last backup failed'
              description: '`backup_last_error` in `INFO persistence` has the cause. The next complete backup resolves this.'
      - eval_time: 5m
        alertname: BackupOverdue
        exp_alerts: []
      - eval_time: 6m
        alertname: BackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome}
            exp_annotations:
              summary: 'The last backup is 6m 0s old'
              description: 'It is older than its --max-age. Check the job that runs `velodrome cluster backup`.'

  - name: a healthy node, and one with almost no reads
    interval: 15s
    input_series:
      - series: 'velodrome_hits_total{job="velodrome", instance="a", core="0"}'
        values: '0+950x60'
      - series: 'velodrome_misses_total{job="velodrome", instance="a", core="0"}'
        values: '0+50x60'
      - series: 'velodrome_hits_total{job="velodrome", instance="b", core="0"}'
        values: '0x60'
      - series: 'velodrome_misses_total{job="velodrome", instance="b", core="0"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 12m
        alertname: LowHitRatio
        exp_alerts: []
