{{/* A Service's name begins with a letter and has no dots, and a StatefulSet's has at most 52 characters. */}}
{{- define "velodrome.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name | replace "." "-" }}
{{- regexMatch "^[a-z]" $name | ternary $name (print "velodrome-" $name) | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "velodrome.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "velodrome.labels" -}}
{{- $own := dict "app.kubernetes.io/managed-by" .Release.Service "app.kubernetes.io/version" .Chart.AppVersion }}
{{- merge (include "velodrome.selector" . | fromYaml) $own .Values.commonLabels | toYaml }}
{{- end }}

{{- define "velodrome.secret" -}}
{{ .Values.existingSecret | default (include "velodrome.name" .) }}
{{- end }}

{{/* All ACL users, each with its permissions and the Secret and key of its password. */}}
{{- define "velodrome.users" -}}
{{- $users := deepCopy .Values.users }}
{{- if hasKey $users "default" }}
{{- fail "users.default: this is the administrator, whose password is the key `password` of the Secret; choose another name" }}
{{- end }}
{{- if .Values.serviceMonitor.enabled }}
{{- $users = merge $users (dict "metrics" (dict "permissions" "+info")) }}
{{- end }}
{{- range $name, $user := $users }}
{{ $name | quote }}:
  permissions: {{ $user.permissions | quote }}
  secret: {{ $user.existingSecret | default (include "velodrome.secret" $) | quote }}
  key: {{ $user.passwordKey | default (print $name "-password") | quote }}
{{- end }}
{{- end }}

{{/* What the pods of nodes and of Jobs have in common. */}}
{{- define "velodrome.pod" -}}
# Kubernetes would otherwise set variables such as VELODROME_PORT.
enableServiceLinks: false
automountServiceAccountToken: false
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  seccompProfile: {{ toJson .Values.seccompProfile }}
{{- end }}

{{/* What their containers have in common. */}}
{{- define "velodrome.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | toString) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Any spelling of a Boolean setting. */}}
{{- define "velodrome.yesOrNo" -}}
{{ has (toString . | lower) (list "yes" "true" "on" "1") | ternary "yes" "no" }}
{{- end }}

{{/* The settings of a node, by name. */}}
{{- define "velodrome.settings" -}}
{{- $settings := include "velodrome.derivedSettings" . | fromYaml }}
{{- range $setting, $value := .Values.settings }}
{{- $name := $setting | lower | replace "_" "-" }}
{{- if not (has $name ($.Files.Lines "settings.txt")) }}
{{- fail (printf "settings.%s is not a setting: see docs/reference/settings.md for the flags' names, or use extraEnv" $setting) }}
{{- end }}
{{- /* JSON has no exponent in large whole numbers. */}}
{{- $_ := set $settings $name (kindIs "string" $value | ternary $value (toJson $value)) }}
{{- end }}
{{- toYaml $settings }}
{{- end }}

{{- define "velodrome.derivedSettings" -}}
{{- $name := include "velodrome.name" . }}
peers: {{ range $at := until 3 }}{{ if $at }},{{ end }}{{ $name }}-{{ $at }}.{{ $name }}-nodes{{ end }}
shards: {{ include "velodrome.amount" (include "velodrome.resources" . | fromYaml).requests.cpu | float64 | max 1 | quote }}
appendonly: {{ ternary "yes" "no" .Values.persistence.enabled | quote }}
{{- /* Clients outside the cluster could not resolve the Service's name. */}}
{{- if eq .Values.service.type "ClusterIP" }}
moving-address: {{ $name }}.{{ .Release.Namespace }}.svc
{{- end }}
{{- if .Values.tls.existingSecret }}
resp-port: "0"
memcached-port: "0"
# Beside client certificates, a port that is not named stays on loopback, where the kubelet cannot probe it.
http-port: "8080"
tls-port: "6379"
memcached-tls-port: "11211"
http-tls-port: "8443"
tls-cluster: {{ (include "velodrome.running" . | fromYaml).tlsCluster | default "yes" | quote }}
tls-auth-clients: {{ ternary "yes" "no" .Values.tls.requireClientCertificates | quote }}
tls-cert-file: /tls/tls.crt
tls-key-file: /tls/tls.key
tls-ca-cert-file: /tls/ca.crt
{{- end }}
{{- end }}
