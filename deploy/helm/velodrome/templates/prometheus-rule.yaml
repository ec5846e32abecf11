{{- if .Values.prometheusRule.enabled }}
{{- /* rules.yml is a link to deploy/prometheus/rules.yml, which `helm package` resolves. */}}
{{- $rules := .Files.Get "rules.yml" | replace "job=\"velodrome\"" (printf "job=%q" .Values.serviceMonitor.job) | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "velodrome.name" . }}
  labels: {{- merge (include "velodrome.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec:
  groups: {{- required "the chart's rules.yml has no rules: copy deploy/prometheus/rules.yml there" $rules.groups | toYaml | nindent 4 }}
{{- end }}
