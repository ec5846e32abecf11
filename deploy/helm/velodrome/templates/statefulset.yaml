{{- $name := include "velodrome.name" . }}
{{- include "velodrome.checkMaxMemory" . }}
{{- include "velodrome.checkTlsCluster" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "velodrome.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.annotations }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # No node becomes ready until its peers have started.
  podManagementPolicy: Parallel
  # Counts pods that are down anyway, where the feature gate MaxUnavailableStatefulSet is on. Elsewhere, preStop waits.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  selector:
    matchLabels: {{- include "velodrome.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "velodrome.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "velodrome.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      # On SIGTERM, a node fails over its slots before it exits. preStop counts towards this period.
      terminationGracePeriodSeconds: {{ add .Values.updates.stopWaitSeconds 65 }}
      affinity: {{ toJson .Values.affinity }}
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
          {{- include "velodrome.container" . | nindent 10 }}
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
            {{- range $setting, $value := include "velodrome.settings" . | fromYaml }}
            - name: VELODROME_{{ $setting | upper | replace "-" "_" }}
              value: {{ $value | quote }}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: memcached, containerPort: 11211}
            - {name: http, containerPort: 8080}
            {{- if .Values.tls.existingSecret }}
            - {name: https, containerPort: 8443}
            {{- end }}
            {{- range $port, $number := include "velodrome.extraPorts" . | fromYaml }}
            - {name: {{ $port }}, containerPort: {{ $number }}}
            {{- end }}
            - {name: cluster, containerPort: 16379}
            - {name: peers, containerPort: 7946}
            - {name: gossip, containerPort: 7946, protocol: UDP}
          resources: {{ include "velodrome.resources" . }}
          # Keeps the node running while another is down, and then until its removal from the Service has reached all hosts.
          lifecycle:
            preStop:
              exec:
                command: [velodrome, cluster, pre-stop, --timeout, {{ .Values.updates.stopWaitSeconds | quote }}]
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
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      {{- if or .Values.tls.existingSecret .Values.extraVolumes }}
      volumes:
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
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
          requests: {storage: {{ include "velodrome.disk" . | quote }}}
