{{/* The pods of Jobs must match neither the Services nor the StatefulSet. */}}
{{- define "velodrome.jobSelector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-job
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/*
The pod template of a Job that runs sub-commands against the cluster. Takes a dictionary:
  root           the chart's context
  restartPolicy
  containers     each with a name and args, and optionally envFrom and volumeMounts
  volumes        optional
*/}}
{{- define "velodrome.jobTemplate" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $connect := list "--connect" (print (include "velodrome.name" $root) ":6379") }}
{{- $volumes := .volumes | default list }}
{{- $mounts := list }}
{{- with $values.tls.existingSecret }}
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
  volumes: {{ toJson $volumes }}
  containers:
    {{- range .containers }}
    - name: {{ .name }}
      {{- include "velodrome.container" $root | nindent 6 }}
      args: {{- concat .args $connect | toYaml | nindent 8 }}
      env:
        - name: VELODROME_REQUIREPASS
          valueFrom: {secretKeyRef: {name: {{ include "velodrome.secret" $root | quote }}, key: password}}
        {{- if $values.tls.existingSecret }}
        # The nodes are verified by the certificate that they share, whatever names it has.
        - {name: VELODROME_TLS_CERT_FILE, value: /tls/tls.crt}
        - {name: VELODROME_TLS_KEY_FILE, value: /tls/tls.key}
        {{- end }}
      envFrom: {{ .envFrom | default list | toJson }}
      resources: {{ toJson $values.jobs.resources }}
      volumeMounts: {{ concat (.volumeMounts | default list) $mounts | default list | toJson }}
    {{- end }}
{{- end }}
