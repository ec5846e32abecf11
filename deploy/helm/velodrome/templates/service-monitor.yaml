{{- if .Values.serviceMonitor.enabled }}
# The operator reads even the user name from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "velodrome.name" . }}-metrics
  labels: {{- include "velodrome.labels" . | nindent 4 }}
data:
  username: {{ b64enc "metrics" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "velodrome.name" . }}
  labels: {{- merge (include "velodrome.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "velodrome.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      # The operator would name the job after the Service.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ .Values.serviceMonitor.job | quote }}}
      {{- with (include "velodrome.users" . | fromYaml).metrics }}
      basicAuth:
        username: {name: {{ include "velodrome.name" $ }}-metrics, key: username}
        password: {name: {{ .secret | quote }}, key: {{ .key | quote }}}
      {{- end }}
{{- end }}
