{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "velodrome.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "velodrome.name" . }}
  labels: {{- include "velodrome.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release too.
    helm.sh/resource-policy: keep
data:
  {{- $keys := list "password" "cluster-secret" }}
  {{- range include "velodrome.users" . | fromYaml }}
  {{- if eq .secret (include "velodrome.name" $) }}
  {{- $keys = append $keys .key }}
  {{- end }}
  {{- end }}
  {{- range uniq $keys }}
  {{ . | quote }}: {{ get $old . | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}
{{- end }}
