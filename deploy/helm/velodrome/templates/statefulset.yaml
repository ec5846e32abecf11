{{- $name := include "velodrome.name" . }}
{{- if lt (int .Values.replicas) 3 }}
{{- fail "replicas must be at least 3, so that the cluster survives the loss of a node" }}
{{- end }}
{{- $host := printf "%s-%d.%s-nodes.%s.svc.cluster.local" $name (int .Values.replicas) $name .Release.Namespace }}
{{- if gt (len $host) 64 }}
{{- fail (printf "the host name %s exceeds 64 characters: choose a shorter release name or namespace" $host) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "velodrome.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # No node becomes ready until its peers have started.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "velodrome.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "velodrome.labels" . | nindent 8 }}
    spec:
      # Nodes advertise their FQDNs, which are stable when pod IPs change.
      setHostnameAsFQDN: true
      # Kubernetes would otherwise set variables such as VELODROME_PORT.
      enableServiceLinks: false
      # On SIGTERM, a node fails over its slots before it exits. The preStop delay counts towards this period.
      terminationGracePeriodSeconds: 65
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {{ toJson .Values.seccompProfile }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "velodrome.selector" . | nindent 14 }}
        {{- if .Values.zones.enabled }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "velodrome.selector" . | nindent 14 }}
        {{- end }}
      containers:
        - name: velodrome
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | toString) | quote }}
          env:
            - name: VELODROME_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: VELODROME_REQUIREPASS
              valueFrom: {secretKeyRef: {name: {{ include "velodrome.secret" . }}, key: password}}
            - name: VELODROME_CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: {{ include "velodrome.secret" . }}, key: cluster-secret}}
            {{- if .Values.zones.enabled }}
            - name: VELODROME_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- $settings := mergeOverwrite (include "velodrome.settings" . | fromYaml) (dict "shards" .Values.cores) .Values.settings }}
            {{- range $setting, $value := $settings }}
            - name: VELODROME_{{ $setting | upper | replace "-" "_" }}
              {{- /* JSON has no exponent in large whole numbers. */}}
              value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: memcached, containerPort: 11211}
            - {name: http, containerPort: 8080}
            {{- if .Values.tls.existingSecret }}
            - {name: https, containerPort: 8443}
            {{- end }}
            - {name: cluster, containerPort: 16379}
            - {name: peers, containerPort: 7946}
            - {name: gossip, containerPort: 7946, protocol: UDP}
          # A CPU limit would throttle the event loops.
          resources:
            requests: {cpu: {{ .Values.cores | quote }}, memory: {{ .Values.memory | quote }}}
            limits: {memory: {{ .Values.memory | quote }}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # Keep accepting connections until the pod's removal from the Service has propagated to all hosts.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /serving, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /data}
      {{- with .Values.tls.existingSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size | quote }}}
