{{/* The client ports that `settings` opens beside the chart's own, by name. */}}
{{- define "velodrome.extraPorts" -}}
{{- $settings := include "velodrome.settings" . | fromYaml }}
{{- $own := list 0 6379 11211 (.Values.tls.existingSecret | empty | ternary 8080 8443) }}
{{- $names := dict "sentinel-port" "sentinel" "sentinel-tls-port" "sentinel-tls" "resp-port" "redis-plain" "tls-port" "redis-tls" "memcached-port" "memcached-plain" "memcached-tls-port" "memcached-tls" "http-tls-port" "http-tls" }}
{{- range $setting, $name := $names }}
{{- $port := get $settings $setting | int }}
{{- if not (has $port $own) }}
{{ $name }}: {{ $port }}
{{- end }}
{{- end }}
{{- end }}

{{/* For a NetworkPolicy: the ports to which nodes redirect Redis Cluster clients. See docs/reference/settings.md. */}}
{{- define "velodrome.clusterPorts" -}}
{{- $settings := include "velodrome.settings" . | fromYaml }}
{{- $resp := dig "resp-port" 6379 $settings | int }}
{{- range list $resp (get $settings "tls-port" | int) }}
{{- if and . (le . 55535) }}
- port: {{ get $settings "cluster-port" | int | default (add . 10000) }}
{{- end }}
{{- end }}
{{- if eq (get $settings "port-per-core" | include "velodrome.yesOrNo") "yes" }}
{{- $first := get $settings "core-ports" | int | default (mod $resp 100 | mul 100 | add 20000) }}
- {port: {{ $first }}, endPort: {{ add $first (int $settings.shards | default 256) -1 }}}
{{- end }}
{{- end }}
