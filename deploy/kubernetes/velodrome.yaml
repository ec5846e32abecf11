# Three nodes that survive the loss of any one. docs/getting-started/containers.md shows how to start, update, grow and shrink them.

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
# Gives each node a name of its own.
apiVersion: v1
kind: Service
metadata:
  name: velodrome-nodes
  labels: {app: velodrome}
spec:
  clusterIP: None
  # Nodes have to find each other before any of them is ready.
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
  # No node is ready before the others are there.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: velodrome}
  template:
    metadata:
      labels: {app: velodrome}
    spec:
      # Nodes tell each other their full names, which outlast their addresses. A name has at most 64 characters,
      # so that of the namespace may have 18.
      setHostnameAsFQDN: true
      # After SIGTERM a node hands its keys over first. The pause before that counts, too.
      terminationGracePeriodSeconds: 65
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        # This refuses io_uring, so the node uses epoll and says so in its log. With container/seccomp.json on each
        # machine it is faster: {type: Localhost, localhostProfile: velodrome.json}
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: velodrome}
      containers:
        - name: velodrome
          image: velodrome:latest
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
          # Three quarters of the memory are for data. Whole CPUs keep the cores' loops from being throttled.
          resources:
            requests: {cpu: "2", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # Clients are still sent here until all machines know that this pod ends. It takes new connections meanwhile.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          # Whether its cores answer, whatever other nodes do.
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Whether it has joined and has its copies.
          readinessProbe:
            httpGet: {path: /ready, port: http}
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
