{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- if not (or (regexMatch "^s3://[^/]" $backup.destination) (and $backup.existingClaim (regexMatch "^/backup(/|$)" $backup.destination))) }}
{{- fail "backup.destination must be s3://BUCKET/PREFIX, or /backup together with backup.existingClaim" }}
{{- end }}
{{- $args := list "cluster" "backup" $backup.destination "--keep" (toJson $backup.keep) "--max-age" $backup.maxAge }}
{{- $container := dict "name" "backup" "args" (concat $args $backup.extraArgs) }}
{{- $pod := dict "root" . "restartPolicy" "Never" "containers" (list $container) }}
{{- with $backup.existingSecret }}
{{- $_ := set $container "envFrom" (list (dict "secretRef" (dict "name" .))) }}
{{- end }}
{{- with $backup.existingClaim }}
{{- $_ := set $container "volumeMounts" (list (dict "name" "backup" "mountPath" "/backup")) }}
{{- $_ := set $pod "volumes" (list (dict "name" "backup" "persistentVolumeClaim" (dict "claimName" .))) }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "velodrome.name" . | trunc 45 | trimSuffix "-" }}-backup
  labels: {{- include "velodrome.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template: {{- include "velodrome.jobTemplate" $pod | nindent 8 }}
{{- end }}
