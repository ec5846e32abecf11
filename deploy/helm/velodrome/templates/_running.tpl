{{/*
What the running nodes use, which during an upgrade may differ from the values. Empty if there are none, or if the chart
is rendered without access to the cluster.
  secret      the Secret with their password
  tlsSecret   the Secret with their certificate, if they have one
  tlsCluster  "yes" or "no"
*/}}
{{- define "velodrome.running" -}}
{{- $name := include "velodrome.name" . }}
{{- $namespace := .Release.Namespace }}
{{- /* A rolling update reaches the first pod last. */}}
{{- with and .Release.IsUpgrade (or (lookup "v1" "Pod" $namespace (print $name "-0")) (lookup "v1" "Pod" $namespace (print $name "-1"))) }}
{{- /* The password changes before the update begins, so the StatefulSet has the current one. */}}
{{- $latest := lookup "apps/v1" "StatefulSet" $namespace $name | dig "spec" "template" . }}
secret: {{ include "velodrome.environment" $latest | fromYaml | dig "VELODROME_REQUIREPASS" "valueFrom" "secretKeyRef" "name" (include "velodrome.secret" $) | quote }}
{{- $environment := include "velodrome.environment" . | fromYaml }}
tlsCluster: {{ dig "VELODROME_TLS_CLUSTER" "value" "no" $environment | include "velodrome.yesOrNo" | quote }}
{{- range .spec.volumes }}
{{- if and (eq .name "tls") .secret (eq (dig "VELODROME_TLS_PORT" "value" "" $environment) "6379") }}
tlsSecret: {{ .secret.secretName | quote }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The variables of the node in a pod, by name. */}}
{{- define "velodrome.environment" -}}
{{- $variables := dict }}
{{- range .spec.containers }}
{{- if eq .name "velodrome" }}
{{- range .env }}
{{- $_ := set $variables .name . }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $variables }}
{{- end }}

{{/* A node with TLS on its peer port cannot reach one without, so a rolling update would stop at its first pod. */}}
{{- define "velodrome.checkTlsCluster" -}}
{{- $old := (include "velodrome.running" . | fromYaml).tlsCluster }}
{{- $new := get (include "velodrome.settings" . | fromYaml) "tls-cluster" }}
{{- range .Values.extraEnv }}
{{- if eq .name "VELODROME_TLS_CLUSTER" }}
{{- $new = .value }}
{{- end }}
{{- end }}
{{- if and $old (ne $old (include "velodrome.yesOrNo" $new)) }}
{{- fail (print "a rolling update cannot change TLS between nodes. " (include "velodrome.howToStop" .)) }}
{{- end }}
{{- end }}

{{- define "velodrome.howToStop" -}}
Stop all nodes with `kubectl delete statefulset {{ include "velodrome.name" . }} --namespace {{ .Release.Namespace }} --cascade=foreground`, and upgrade again with --no-hooks. Only persistence keeps the keys.
{{- end }}
