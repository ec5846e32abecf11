# A three-node cluster that survives the loss of any one node. See docs/getting-started/containers.md for deployment,
# rolling upgrades and scaling.

apiVersion: v1
kind: Service
metadata:
  name: velodrome
  labels: {app: velodrome}
spec:
  selector: {app: velodrome}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: memcached, port: 11211, targetPort: memcached}
    - {name: http, port: 8080, targetPort: http}
---
# Headless service: gives each node a stable DNS name.
apiVersion: v1
kind: Service
metadata:
  name: velodrome-nodes
  labels: {app: velodrome}
spec:
  clusterIP: None
  # Nodes must discover each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: velodrome}
  ports:
    - {name: cluster, port: 16379, targetPort: cluster}
    - {name: peers, port: 7946, targetPort: peers}
    - {name: gossip, port: 7946, targetPort: gossip, protocol: UDP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: velodrome
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: velodrome}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: velodrome
  labels: {app: velodrome}
spec:
  serviceName: velodrome-nodes
  replicas: 3
  # No node becomes ready until its peers have started.
  podManagementPolicy: Parallel
  # Counts pods that are down anyway, where the feature gate MaxUnavailableStatefulSet is on. Elsewhere, preStop waits.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  selector:
    matchLabels: {app: velodrome}
  template:
    metadata:
      labels: {app: velodrome}
    spec:
      # Kubernetes would otherwise set variables such as VELODROME_PORT.
      enableServiceLinks: false
      # On SIGTERM, a node fails over its slots before it exits. preStop, up to 605 s, counts towards this period.
      terminationGracePeriodSeconds: 665
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        # The default profile blocks io_uring, so the node falls back to epoll and logs that. To enable io_uring,
        # install container/seccomp.json on each host and use {type: Localhost, localhostProfile: velodrome.json}.
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: velodrome}
      containers:
        - name: velodrome
          image: velodrome:0.4.0
          env:
            - name: VELODROME_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: VELODROME_REQUIREPASS
              valueFrom: {secretKeyRef: {name: velodrome, key: password}}
            - name: VELODROME_CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: velodrome, key: cluster-secret}}
            - name: VELODROME_PEERS
              value: velodrome-0.velodrome-nodes,velodrome-1.velodrome-nodes,velodrome-2.velodrome-nodes
          ports:
            - {name: redis, containerPort: 6379}
            - {name: memcached, containerPort: 11211}
            - {name: http, containerPort: 8080}
            - {name: cluster, containerPort: 16379}
            - {name: peers, containerPort: 7946}
            - {name: gossip, containerPort: 7946, protocol: UDP}
          # max-memory defaults to 75 % of the limit. Whole CPUs and no CPU limit avoid throttling the event loops.
          resources:
            requests: {cpu: "2", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # Keeps the node running while another is down, and then until its removal from the Service has reached all hosts.
          lifecycle:
            preStop:
              exec:
                command: [velodrome, cluster, pre-stop]
          # Checks that the node's shards respond, regardless of other nodes.
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Checks that the node has caught up since its start, and can serve most keys.
          readinessProbe:
            httpGet: {path: /serving, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
