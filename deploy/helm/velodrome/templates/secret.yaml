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
  {{- range list "password" "cluster-secret" }}
  {{ . }}: {{ get $old . | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}
{{- end }}
