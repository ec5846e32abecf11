# promtool test rules rules_test.yml
rule_files:
  - rules.yml

evaluation_interval: 5s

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
    alert_rule_test:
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
              description: 'The p99 latency, until replies can be sent, is above 5 ms on a. velodrome doctor says what requests wait for.'
      - eval_time: 12m
        alertname: HighMemory
        exp_alerts:
          - exp_labels: {severity: warning, job: velodrome, instance: a}
            exp_annotations:
              summary: 'High memory usage: 95%'
              description: 'a is near its memory limit. At the limit, writes may be rejected with OOM. Raise max-memory or change the eviction policy.'

  - name: two nodes of three are down, and the disk of the third is full
    interval: 5s
    input_series:
      - series: 'up{job="velodrome", instance="b"}'
        values: '1 0x9'
      - series: 'velodrome_nodes_down{job="velodrome", instance="a"}'
        values: '0 2x9'
      - series: 'velodrome_slots_unserved{job="velodrome", instance="a"}'
        values: '0 16384x9'
      - series: 'velodrome_alert_firing{job="velodrome", instance="a", alert="node-down", severity="critical"}'
        values: '0 0 1x8'
      - series: 'velodrome_alert_firing{job="velodrome", instance="a", alert="slots-unserved", severity="critical"}'
        values: '0 0 1x8'
      - series: 'velodrome_alert_firing{job="velodrome", instance="a", alert="disk-full", severity="critical"}'
        values: '0 1x9'
    alert_rule_test:
      - eval_time: 5s
        alertname: NodeDownInCluster
        exp_alerts: []
      - eval_time: 10s
        alertname: NodeDown
        exp_alerts:
          - exp_labels: {severity: critical, job: velodrome, instance: b}
            exp_annotations:
              summary: 'Node down: b'
              description: 'Prometheus cannot scrape the node. Check its process and the network.'
      - eval_time: 10s
        alertname: NodeDownInCluster
        exp_alerts:
          - exp_labels: {severity: critical, job: velodrome}
            exp_annotations:
              summary: 'Nodes down: 2'
              description: 'Restart the node, or repair the network to it. If it is known to be stopped for good, run velodrome cluster forget NODE and add a new one.'
      - eval_time: 10s
        alertname: SlotsUnserved
        exp_alerts:
          - exp_labels: {severity: critical, job: velodrome}
            exp_annotations:
              summary: 'Requests fail: 16384 slots are not served'
              description: 'Start the nodes that are down, or repair the network to them. Run velodrome cluster forget NODE only for a node that is known to be stopped for good: one that is cut off may still be serving.'
      - eval_time: 5s
        alertname: DiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: velodrome, instance: a}
            exp_annotations:
              summary: 'The disk of a is full'
              description: 'Free space on the disk of --data-dir, or enlarge it. The node recovers without a restart.'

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

  - name: all pods are deleted
    interval: 1m
    input_series:
      - series: 'up{namespace="shop", job="velodrome", instance="a"}'
        values: '1 1 stale'
    alert_rule_test:
      - eval_time: 1m
        alertname: AllNodesDown
        exp_alerts: []
      - eval_time: 2m30s
        alertname: AllNodesDown
        exp_alerts:
          - exp_labels: {severity: critical, namespace: shop, job: velodrome}
            exp_annotations: &outage
              summary: 'All nodes are down'
              description: 'Prometheus scrapes no node. Check that the pods or processes exist, and the scrape configuration.'
      - eval_time: 65m
        alertname: AllNodesDown
        exp_alerts:
          - exp_labels: {severity: critical, job: velodrome}
            exp_annotations: *outage

  - name: a namespace with a live node hides no outage of another
    interval: 1m
    input_series:
      - series: 'up{namespace="deleted", job="velodrome", instance="a"}'
        values: '1 stale'
      - series: 'up{namespace="crashed", job="velodrome", instance="b"}'
        values: '1 0 0'
      - series: 'up{namespace="degraded", job="velodrome", instance="c"}'
        values: '1 0 0'
      - series: 'up{namespace="degraded", job="velodrome", instance="d"}'
        values: '1 1 1'
    alert_rule_test:
      - eval_time: 2m
        alertname: AllNodesDown
        exp_alerts:
          - exp_labels: {severity: critical, namespace: deleted, job: velodrome}
            exp_annotations: *outage
          - exp_labels: {severity: critical, namespace: crashed, job: velodrome}
            exp_annotations: *outage
