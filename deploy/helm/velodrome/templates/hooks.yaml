{{- $name := include "velodrome.name" . }}
{{- $running := include "velodrome.running" . | fromYaml }}
{{- /* Argo CD renders every sync as an install, and would run a pre-upgrade hook before the cluster exists. */}}
{{- if and .Values.updates.restartCheck .Release.IsUpgrade }}
# With podManagementPolicy Parallel, Kubernetes replaces a pod even while another is down.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | trunc 49 | trimSuffix "-" }}-restart-check
  labels: {{- include "velodrome.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    {{- $container := dict "name" "restart-check" "args" (list "cluster" "restart-check") }}
    {{- include "velodrome.jobTemplate" (dict "root" . "nodes" $running "restartPolicy" "Never" "containers" (list $container)) | nindent 4 }}
{{- end }}
{{- if .Values.updates.leave }}
{{- range ternary (list "pre-upgrade" "pre-rollback") (list "pre-rollback") .Release.IsUpgrade }}
{{- $isUpgrade := eq . "pre-upgrade" }}
---
# Runs `cluster leave` for the nodes beyond `replicas` while their pods still exist, and `cluster stay` for the others.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ ternary "scale" "scale-back" $isUpgrade }}
  labels: {{- include "velodrome.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ . }}
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    {{- /* A rollback to this revision comes after the nodes that run now have been replaced. */}}
    {{- $nodes := ternary $running dict $isUpgrade }}
    {{- $container := dict "name" "scale" "args" (list "cluster" "scale" $name (toString $.Values.replicas)) }}
    {{- include "velodrome.jobTemplate" (dict "root" $ "nodes" $nodes "restartPolicy" "Never" "containers" (list $container)) | nindent 4 }}
{{- end }}
{{- end }}
