{{/* A quantity, such as 1.5Gi or 500m, as a plain number. */}}
{{- define "velodrome.amount" -}}
{{- $text := kindIs "string" . | ternary . (toJson .) }}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- mulf (regexFind "^[0-9.]+" $text) (get $units (regexFind "[A-Za-z]*$" $text)) | printf "%.3f" }}
{{- end }}

{{/* The requests and limits of a node: `resources`, completed from `cores` and `memory`. */}}
{{- define "velodrome.resources" -}}
{{- $requests := .Values.resources.requests | default dict | deepCopy }}
{{- $limits := .Values.resources.limits | default dict | deepCopy }}
{{- $_ := set $limits "memory" (coalesce $limits.memory $requests.memory .Values.memory) }}
{{- $_ := set $requests "memory" (coalesce $requests.memory $limits.memory) }}
{{- $_ := set $requests "cpu" (coalesce $requests.cpu $limits.cpu (toString .Values.cores)) }}
{{- dict "requests" $requests "limits" $limits | toJson }}
{{- end }}

{{/* A node whose data may fill its container is killed before it evicts a key. */}}
{{- define "velodrome.checkMaxMemory" -}}
{{- $settings := include "velodrome.settings" . | fromYaml }}
{{- range .Values.extraEnv }}
{{- $_ := set $settings (trimPrefix "VELODROME_" .name | lower | replace "_" "-") (toString .value) }}
{{- end }}
{{- $limit := (include "velodrome.resources" . | fromYaml).limits.memory }}
{{- $units := dict "b" "" "k" "k" "m" "M" "g" "G" "t" "T" "kb" "Ki" "mb" "Mi" "gb" "Gi" "tb" "Ti" }}
{{- range $name, $bareUnit := dict "max-memory" "b" "maxmemory" "b" "max-memory-bytes" "b" "max-size-bytes" "b" "max-memory-mb" "mb" }}
{{- $size := regexReplaceAll "ib?$" (get $settings $name | lower | nospace) "b" }}
{{- if regexMatch "^[0-9.]+[kmgt]?b?$" $size }}
{{- $quantity := print (regexFind "^[0-9.]+" $size) (get $units (regexFind "[a-z]+" $size | default $bareUnit)) }}
{{- if ge (include "velodrome.amount" $quantity | float64) (include "velodrome.amount" $limit | float64) }}
{{- fail (printf "%s: %s does not fit into a pod of %v. Raise `memory`, or omit the setting to use 75 %% of it" $name (get $settings $name) $limit) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The disk that a node needs, by docs/operating/sizing.md: four times its data, which is 75 % of its memory, plus 512Mi. */}}
{{- define "velodrome.diskNeeded" -}}
{{- $settings := include "velodrome.settings" . | fromYaml }}
{{- if or (eq (include "velodrome.yesOrNo" $settings.appendonly) "yes") $settings.save }}
{{- $memory := include "velodrome.amount" (include "velodrome.resources" . | fromYaml).limits.memory }}
{{- divf (mulf $memory 3) 1073741824 | addf 0.5 | ceil | int }}Gi
{{- else -}}
1Gi
{{- end }}
{{- end }}

{{/* The size of a node's volume. Kubernetes refuses to change it in an existing StatefulSet. */}}
{{- define "velodrome.disk" -}}
{{- $name := include "velodrome.name" . }}
{{- $needed := include "velodrome.diskNeeded" . }}
{{- $old := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $kept := and $old (first $old.spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- $size := coalesce .Values.persistence.size $kept $needed }}
{{- $bytes := include "velodrome.amount" $size | float64 }}
{{- $resize := printf "expand the PersistentVolumeClaims data-%s-*, run `kubectl delete statefulset %s --cascade=orphan`, and upgrade again" $name $name }}
{{- if and $kept (ne $bytes (include "velodrome.amount" $kept | float64)) }}
{{- fail (printf "persistence.size: the volumes have %s. To change that, %s" $kept $resize) }}
{{- else if and (not .Values.persistence.size) (lt $bytes (include "velodrome.amount" $needed | float64)) }}
{{- fail (printf "the volumes have %s, and a full node needs %s. Set persistence.size=%s to keep them, or %s" $kept $needed $kept $resize) }}
{{- end }}
{{- kindIs "string" $size | ternary $size (toJson $size) }}
{{- end }}
