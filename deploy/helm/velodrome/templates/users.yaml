{{- with include "velodrome.users" . | fromYaml }}
{{- $containers := list }}
{{- $passwords := list }}
{{- $mounts := list (dict "name" "passwords" "mountPath" "/passwords" "readOnly" true) }}
{{- range $name, $user := . }}
{{- $args := list "api-key" $name "--rules" $user.permissions "--key-from" (print "/passwords/" $name) }}
{{- $containers = append $containers (dict "name" (print "user-" (len $containers)) "args" $args "volumeMounts" $mounts) }}
{{- $passwords = append $passwords (dict "secret" (dict "name" $user.secret "items" (list (dict "key" $user.key "path" $name)))) }}
{{- end }}
{{- $volumes := list (dict "name" "passwords" "projected" (dict "sources" $passwords)) }}
{{- $template := include "velodrome.jobTemplate" (dict "root" $ "restartPolicy" "OnFailure" "containers" $containers "volumes" $volumes) }}
# Unlike an ACL file, this needs no restart, and leaves users that were created otherwise alone.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, and runs once.
  name: {{ include "velodrome.name" $ | trunc 48 | trimSuffix "-" }}-users-{{ print $.Release.Revision $template | sha256sum | trunc 8 }}
  labels: {{- include "velodrome.labels" $ | nindent 4 }}
spec:
  # The containers fail until the cluster has formed.
  backoffLimit: {{ mul 20 (len $containers) }}
  template: {{- $template | nindent 4 }}
{{- end }}
