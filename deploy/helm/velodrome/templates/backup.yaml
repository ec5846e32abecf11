{{- $backup := .Values.backup }}
{{- $restore := .Values.restore | default dict }}
{{- if $backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "velodrome.backupName" . }}
  labels: {{- include "velodrome.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: {{ toJson $backup.deadlineSeconds }}
  jobTemplate:
    spec:
      # A run that fails deletes no good backup, however often it is repeated.
      backoffLimit: 2
      # A Job that hangs would prevent all later ones.
      activeDeadlineSeconds: {{ toJson $backup.deadlineSeconds }}
      template:
        {{- $args := concat (list "--keep" (toJson $backup.keep) "--max-age" $backup.maxAge) $backup.extraArgs }}
        {{- include "velodrome.backupTemplate" (dict "root" . "command" "backup" "location" $backup.destination "value" "backup.destination" "args" $args) | nindent 8 }}
{{- end }}
{{- if or $backup.enabled $restore.source }}
{{- if not (include "velodrome.existingBackupAccount" .) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "velodrome.backupName" . }}
  labels: {{- include "velodrome.labels" . | nindent 4 }}
  annotations: {{ dig "serviceAccount" "annotations" dict $backup | toJson }}
automountServiceAccountToken: false
{{- end }}
---
# Only a template for `kubectl create job --from`, so that no upgrade or sync repeats a restore.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "velodrome.name" . | trunc 44 | trimSuffix "-" }}-restore
  labels: {{- include "velodrome.labels" . | nindent 4 }}
spec:
  suspend: true
  # 31 February: it does not run even if it is resumed.
  schedule: "0 0 31 2 *"
  jobTemplate:
    spec:
      # A second attempt would only find the keys of the first.
      backoffLimit: 0
      activeDeadlineSeconds: {{ toJson $backup.deadlineSeconds }}
      template:
        {{- /* The store is that of the backups. */}}
        {{- $args := list }}
        {{- $own := $restore.extraArgs | default list }}
        {{- range regexFindAll "--s3-(endpoint|region|addressing)[= ][^ ]+" (join " " $backup.extraArgs) -1 }}
        {{- if not (contains (regexFind "^[^= ]+" .) (join " " $own)) }}
        {{- $args = append $args (replace " " "=" .) }}
        {{- end }}
        {{- end }}
        {{- include "velodrome.backupTemplate" (dict "root" . "command" "restore" "location" ($restore.source | default $backup.destination) "value" "restore.source" "args" (concat $args $own)) | nindent 8 }}
{{- end }}
