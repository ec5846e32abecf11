{{- $running := include "velodrome.running" . | fromYaml }}
{{- $secret := include "velodrome.secret" . }}
{{- $old := and $running (ne $running.secret $secret) (lookup "v1" "Secret" .Release.Namespace $running.secret).data }}
{{- if $old }}
{{- $new := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
{{- /* A node proves itself with its first cluster secret, and accepts all. */}}
{{- $oldSecrets := regexFindAll `\S+` (get $old "cluster-secret" | b64dec) -1 }}
{{- $newSecrets := regexFindAll `\S+` (get $new "cluster-secret" | b64dec) -1 }}
{{- if not (and $new.password (has (first $oldSecrets) $newSecrets) (has (first $newSecrets) $oldSecrets)) }}
{{- fail (printf "existingSecret: the Secret %s must exist, with a password and the cluster-secret of the Secret %s" $secret $running.secret) }}
{{- end }}
{{- if ne $old.password $new.password }}
# A restarted node would apply the password too, but not in a cluster that has no record of its previous settings yet.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "velodrome.name" . }}-password
  labels: {{- include "velodrome.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    # After the other hooks, which use the old password.
    helm.sh/hook-weight: "3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  # It must not run after Helm has given up, by default after five minutes.
  activeDeadlineSeconds: 240
  template:
    {{- $args := list "api-key" "default" "--role" "admin" "--key-from" "/passwords/default" }}
    {{- $mount := dict "name" "passwords" "mountPath" "/passwords" "readOnly" true }}
    {{- $source := dict "secret" (dict "name" $secret "items" (list (dict "key" "password" "path" "default"))) }}
    {{- $volume := dict "name" "passwords" "projected" (dict "sources" (list $source)) }}
    {{- $container := dict "name" "password" "args" $args "volumeMounts" (list $mount) }}
    {{- include "velodrome.jobTemplate" (dict "root" . "nodes" $running "restartPolicy" "Never" "containers" (list $container) "volumes" (list $volume)) | nindent 4 }}
{{- end }}
{{- end }}
