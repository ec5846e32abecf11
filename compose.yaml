# A three-node cluster on this machine, published on loopback only: docker compose up
# docs/getting-started/containers.md shows how to set a password, and how to add Prometheus and Grafana.
name: velodrome

x-node: &node
  image: velodrome
  # Service `one` builds the image.
  pull_policy: never
  restart: unless-stopped
  # Time for a graceful failover to the other nodes, and for a final snapshot.
  stop_grace_period: 5m
  # Allows io_uring, which is faster:
  # security_opt: ["seccomp=deploy/container/seccomp.json"]

x-environment: &environment
  VELODROME_REQUIREPASS: ${VELODROME_REQUIREPASS:-}
  # Permit running without a password, because the ports below are published on loopback only.
  VELODROME_INSECURE: "yes"
  # A fixed default is acceptable, because only these services share the Compose network.
  VELODROME_CLUSTER_SECRET: ${VELODROME_CLUSTER_SECRET:-three nodes on one machine}
  VELODROME_PEERS: one,two,three
  VELODROME_APPENDONLY: ${VELODROME_APPENDONLY:-no}
  VELODROME_MAX_MEMORY: ${VELODROME_MAX_MEMORY:-512mb}

services:
  one:
    <<: *node
    build:
      context: .
      dockerfile: deploy/container/Dockerfile
    pull_policy: build
    hostname: one
    environment: {<<: *environment, VELODROME_NODE_ID: one}
    volumes: ["one:/data"]
    ports:
      - 127.0.0.1:6379:6379
      - 127.0.0.1:11211:11211
      # HTTP API and dashboard. Ports from 3000 are for clients of the HTTP caches that Velodrome replaces.
      - 127.0.0.1:8080:8080
      - 127.0.0.1:3000:8080
      - 127.0.0.1:3001:8080
  two:
    <<: *node
    hostname: two
    environment: {<<: *environment, VELODROME_NODE_ID: two}
    volumes: ["two:/data"]
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:3002:8080"]
    depends_on: {one: {condition: service_started}}
  three:
    <<: *node
    hostname: three
    environment: {<<: *environment, VELODROME_NODE_ID: three}
    volumes: ["three:/data"]
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:3003:8080"]
    depends_on: {one: {condition: service_started}}

  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v3.7.3
    restart: unless-stopped
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
    volumes: ["./deploy/prometheus/rules.yml:/etc/prometheus/rules.yml:ro", "prometheus:/prometheus"]
  grafana:
    profiles: [monitoring]
    image: grafana/grafana:12.2.1
    restart: unless-stopped
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${VELODROME_REQUIREPASS:-admin}
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /dashboards/velodrome.json
    configs:
      - {source: datasources, target: /etc/grafana/provisioning/datasources/prometheus.yaml}
      - {source: dashboards, target: /etc/grafana/provisioning/dashboards/velodrome.yaml}
    volumes: ["./deploy/grafana:/dashboards:ro"]
    ports: ["127.0.0.1:3030:3000"]

configs:
  prometheus:
    content: |
      global: {scrape_interval: 5s}
      rule_files: [rules.yml]
      scrape_configs:
        - job_name: velodrome
          authorization: {credentials: "${VELODROME_REQUIREPASS:-}"}
          static_configs: [{targets: ["one:8080", "two:8080", "three:8080"]}]
  datasources:
    content: |
      apiVersion: 1
      datasources: [{name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}]
  dashboards:
    content: |
      apiVersion: 1
      providers: [{name: Velodrome, options: {path: /dashboards}}]

volumes:
  one:
  two:
  three:
  prometheus:
