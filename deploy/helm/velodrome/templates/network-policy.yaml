{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "velodrome.name" . }}
  labels: {{- include "velodrome.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "velodrome.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "velodrome.selector" . | nindent 14 }}
    - from:
        - podSelector:
            matchLabels: {{- include "velodrome.jobSelector" . | nindent 14 }}
        {{- range .Values.networkPolicy.from }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - port: 6379
        - port: 11211
        - port: {{ .Values.tls.existingSecret | empty | ternary 8080 8443 }}
        {{- include "velodrome.clusterPorts" . | trim | nindent 8 }}
        {{- range $port, $number := include "velodrome.extraPorts" . | fromYaml }}
        - port: {{ $number }}
        {{- end }}
    {{- with .Values.networkPolicy.metricsFrom }}
    - from: {{ toJson . }}
      ports: [{port: 8080}]
    {{- end }}
{{- end }}
