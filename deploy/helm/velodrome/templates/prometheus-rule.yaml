{{- if .Values.prometheusRule.enabled }}
{{- /* rules.yml is a link to deploy/prometheus/rules.yml, which `helm package` resolves. */}}
{{- $groups := (.Files.Get "rules.yml" | fromYaml).groups | required "the chart's rules.yml has no rules: copy deploy/prometheus/rules.yml there" }}
{{- /* The operator gives targets the labels `namespace` and `pod`. Another scrape configuration may not. */}}
{{- $orAbsent := ternary "" "|" .Values.serviceMonitor.enabled }}
{{- $own := printf `job=%q, namespace=~"%s%s", pod=~"%s-[0-9]+%s"` .Values.serviceMonitor.job .Release.Namespace $orAbsent (include "velodrome.name" .) $orAbsent }}
{{- range $groups }}
{{- range .rules }}
{{- /* Every metric gets the matcher of `up`, which then becomes that of this release. */}}
{{- $expr := regexReplaceAll `\bvelodrome_\w+` .expr `${0}{job="velodrome"}` | replace "}{" ", " }}
{{- $_ := set . "expr" (replace `job="velodrome"` $own $expr) }}
{{- $_ := merge .labels (dict "namespace" $.Release.Namespace "release" $.Release.Name) }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "velodrome.name" . }}
  labels: {{- merge (include "velodrome.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
