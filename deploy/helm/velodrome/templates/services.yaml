apiVersion: v1
kind: Service
metadata:
  name: {{ include "velodrome.name" . }}
  labels: {{- include "velodrome.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "velodrome.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: memcached, port: 11211, targetPort: memcached}
    {{- if .Values.tls.existingSecret }}
    - {name: https, port: 8443, targetPort: https}
    {{- else }}
    - {name: http, port: 8080, targetPort: http}
    {{- end }}
    {{- range $port, $number := include "velodrome.extraPorts" . | fromYaml }}
    - {name: {{ $port }}, port: {{ $number }}, targetPort: {{ $port }}}
    {{- end }}
---
# Gives each node a stable DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "velodrome.name" . }}-nodes
  labels: {{- include "velodrome.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must discover each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "velodrome.selector" . | nindent 4 }}
  ports:
    - {name: metrics, port: 8080, targetPort: http}
    - {name: cluster, port: 16379, targetPort: cluster}
    - {name: peers, port: 7946, targetPort: peers}
    - {name: gossip, port: 7946, targetPort: gossip, protocol: UDP}
    {{- range $port, $number := include "velodrome.extraPorts" . | fromYaml }}
    - {name: {{ $port }}, port: {{ $number }}, targetPort: {{ $port }}}
    {{- end }}
