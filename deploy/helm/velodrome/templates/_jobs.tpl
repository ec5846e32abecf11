{{/* The pods of Jobs must match neither the Services nor the StatefulSet. */}}
{{- define "velodrome.jobSelector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-job
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/*
The pod template of a Job that runs sub-commands against the cluster. Takes a dictionary:
  root           the chart's context
  restartPolicy
  containers     each with a name and args, and optionally env, envFrom and volumeMounts
  volumes        optional
  account        optional: a service account other than the nodes'
  nodes          optional: velodrome.running, for a Job that runs before the nodes have these values
*/}}
{{- define "velodrome.jobTemplate" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $nodes := .nodes | default (dict "secret" (include "velodrome.secret" $root) "tlsSecret" $values.tls.existingSecret) }}
{{- $connect := list "--connect" (print (include "velodrome.name" $root) ":6379") }}
{{- $volumes := .volumes | default list }}
{{- $mounts := list }}
{{- with $nodes.tlsSecret }}
{{- $connect = append $connect "--tls" }}
{{- $volumes = append $volumes (dict "name" "tls" "secret" (dict "secretName" . "defaultMode" 0440)) }}
{{- $mounts = list (dict "name" "tls" "mountPath" "/tls" "readOnly" true) }}
{{- end -}}
metadata:
  labels: {{- merge (include "velodrome.jobSelector" $root | fromYaml) $values.commonLabels | toYaml | nindent 4 }}
  annotations: {{ toJson $values.jobs.podAnnotations }}
spec:
  restartPolicy: {{ .restartPolicy }}
  {{- include "velodrome.pod" $root | nindent 2 }}
  {{- with .account | default $values.serviceAccountName }}
  serviceAccountName: {{ . | quote }}
  {{- end }}
  volumes: {{ toJson $volumes }}
  containers:
    {{- range .containers }}
    - name: {{ .name }}
      {{- include "velodrome.container" $root | nindent 6 }}
      args: {{- concat .args $connect | toYaml | nindent 8 }}
      env:
        - name: VELODROME_REQUIREPASS
          valueFrom: {secretKeyRef: {name: {{ $nodes.secret | quote }}, key: password}}
        {{- if $nodes.tlsSecret }}
        # The nodes are verified by the certificate that they share, whatever names it has.
        - {name: VELODROME_TLS_CERT_FILE, value: /tls/tls.crt}
        - {name: VELODROME_TLS_KEY_FILE, value: /tls/tls.key}
        {{- end }}
        {{- range .env }}
        - {{ toJson . }}
        {{- end }}
      envFrom: {{ .envFrom | default list | toJson }}
      resources: {{ toJson $values.jobs.resources }}
      volumeMounts: {{ concat (.volumeMounts | default list) $mounts | default list | toJson }}
    {{- end }}
{{- end }}

{{/* The existing service account of the Jobs with access to the backups. Empty if the chart creates theirs. */}}
{{- define "velodrome.existingBackupAccount" -}}
{{- $account := .Values.backup.serviceAccount | default dict }}
{{- if and $account.name $account.annotations }}
{{- fail "backup.serviceAccount: the chart annotates only the account that it creates, so omit `name` or `annotations`" }}
{{- end }}
{{- if not $account.annotations }}
{{- $account.name | default .Values.serviceAccountName }}
{{- end }}
{{- end }}

{{- define "velodrome.backupName" -}}
{{ include "velodrome.name" . | trunc 45 | trimSuffix "-" }}-backup
{{- end }}

{{/*
The pod template of a Job with access to the backups. Takes a dictionary:
  root      the chart's context
  command   backup or restore
  location  where the backups are, and `value`, which names it in errors
  args
*/}}
{{- define "velodrome.backupTemplate" -}}
{{- $backup := .root.Values.backup }}
{{- if not (or (regexMatch "^s3://[^/]" .location) (and $backup.existingClaim (regexMatch "^/backup(/|$)" .location))) }}
{{- fail (print .value " must be s3://BUCKET/PREFIX, or /backup together with backup.existingClaim") }}
{{- end }}
{{- $container := dict "name" .command "args" (concat (list "cluster" .command .location) .args) }}
{{- $account := include "velodrome.existingBackupAccount" .root | default (include "velodrome.backupName" .root) }}
{{- $volumes := list }}
{{- $mounts := list }}
{{- with $backup.existingSecret }}
{{- $_ := set $container "envFrom" (list (dict "secretRef" (dict "name" .))) }}
{{- end }}
{{- with $backup.existingClaim }}
{{- $mounts = append $mounts (dict "name" "backup" "mountPath" "/backup") }}
{{- $volumes = append $volumes (dict "name" "backup" "persistentVolumeClaim" (dict "claimName" .)) }}
{{- end }}
{{- $bundle := $backup.caBundle | default dict }}
{{- if and $bundle.existingConfigMap $bundle.existingSecret }}
{{- fail "backup.caBundle: set existingConfigMap or existingSecret, not both" }}
{{- end }}
{{- with or $bundle.existingConfigMap $bundle.existingSecret }}
{{- /* Only this key, because a Secret may also have a private key. */}}
{{- $items := list (dict "key" ($bundle.key | default "ca.crt") "path" "ca.crt") }}
{{- $source := dict (empty $bundle.existingSecret | ternary "configMap" "secret") (dict "name" . "items" $items) }}
{{- $mounts = append $mounts (dict "name" "s3-ca" "mountPath" "/s3-ca" "readOnly" true) }}
{{- $volumes = append $volumes (dict "name" "s3-ca" "projected" (dict "sources" (list $source))) }}
{{- $_ := set $container "env" (list (dict "name" "AWS_CA_BUNDLE" "value" "/s3-ca/ca.crt")) }}
{{- end }}
{{- $_ := set $container "volumeMounts" $mounts }}
{{- $pod := dict "root" .root "restartPolicy" "Never" "containers" (list $container) "volumes" $volumes "account" $account }}
{{- include "velodrome.jobTemplate" $pod }}
{{- end }}
