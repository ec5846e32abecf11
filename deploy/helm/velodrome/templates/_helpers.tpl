{{/* Short, because a pod's host name has it twice, and is limited to 64 characters. */}}
{{- define "velodrome.name" -}}
{{ .Release.Name }}
{{- end }}

{{- define "velodrome.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "velodrome.labels" -}}
{{ include "velodrome.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "velodrome.secret" -}}
{{ .Values.existingSecret | default (include "velodrome.name" .) }}
{{- end }}

{{/* The settings that follow from the values, by name. */}}
{{- define "velodrome.settings" -}}
{{- $name := include "velodrome.name" . }}
peers: {{ range $at := until 3 }}{{ if $at }},{{ end }}{{ $name }}-{{ $at }}.{{ $name }}-nodes{{ end }}
appendonly: {{ ternary "yes" "no" .Values.persistence.enabled | quote }}
{{- if .Values.tls.existingSecret }}
resp-port: 0
memcached-port: 0
tls-port: 6379
memcached-tls-port: 11211
http-tls-port: 8443
tls-cluster: "yes"
tls-auth-clients: {{ ternary "yes" "no" .Values.tls.requireClientCertificates | quote }}
tls-cert-file: /tls/tls.crt
tls-key-file: /tls/tls.key
tls-ca-cert-file: /tls/ca.crt
{{- end }}
{{- end }}
