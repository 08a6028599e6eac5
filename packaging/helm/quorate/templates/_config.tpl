{{/* The configuration of a node. */}}

{{/* The keys of a table. JSON and TOML spell these values alike; toToml would turn integers into floats. */}}
{{- define "quorate.keys" -}}
{{- range $key, $value := . }}
{{- /* --set makes a text of 0.1, and a number of a name such as 2024. */}}
{{- $isText := has $key (list "id" "name" "secret" "region" "buckets" "redeliver" "hosts" "directory") }}
{{- if and $isText (not (kindIs "string" $value)) (not (kindIs "slice" $value)) }}
{{ $key }} = {{ toJson $value | quote }}
{{- else if and (not $isText) (regexMatch `^([0-9]+\.?[0-9]*|\.[0-9]+)([eE]-?[0-9]{1,2})?$` (toString $value)) }}
{{ $key }} = {{ float64 $value | toJson }}
{{- else }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
The level of Redis clients unless config.redis.level is set; mostly empty. An earlier chart has noted linearizable in
the ConfigMap of a new release. Such a release keeps the level, or it would be at quorum until it is finalised.
*/}}
{{- define "quorate.defaultRedisLevel" -}}
{{- if not (hasKey . "defaultRedisLevel") -}}
  {{- $before := lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.name" .) -}}
  {{- $_ := set . "defaultRedisLevel" (dig "metadata" "annotations" "quorate/default-redis-level" "" $before) -}}
{{- end -}}
{{- .defaultRedisLevel -}}
{{- end -}}

{{- define "quorate.redisLevel" -}}
{{- ((.Values.config).redis).level | default (include "quorate.defaultRedisLevel" .) -}}
{{- end -}}

{{/* All but the nodes, from (list $ ID). From two nodes on, it does not depend on how many there are. */}}
{{- define "quorate.settings" -}}
{{- $ := first . -}}
{{- $name := include "quorate.name" $ -}}
{{- $service := printf "%s.%s" $name $.Release.Namespace -}}
{{- $config := deepCopy ($.Values.config | default dict) -}}
{{- $hosts := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service $.Values.clusterDomain) -}}
{{- /* The data lies below the root of the volume, which may hold lost+found. */ -}}
{{- $ours := dict
  "cluster" (dict "id" (dig "cluster" "id" (trunc 64 $service) $config))
  "node" (dict "id" (last .) "data_dir" "/var/lib/quorate/data")
  "redis" (dict "address" "0.0.0.0:6379")
  "http" (dict "address" "0.0.0.0:8400" "hosts" (concat $hosts (dig "http" "hosts" list $config)))
-}}
{{- $_ := merge $ours.node (dict "listen" "0.0.0.0:7400" "metrics_address" "0.0.0.0:9400") -}}
{{- with include "quorate.redisLevel" $ -}}
{{- $_ := set $ours.redis "level" . -}}
{{- end -}}
{{- /* Without a limit, a node would plan with half of the whole machine. */ -}}
{{- if not (or (dig "node" "memory" "" $config) (($.Values.resources).limits).memory) -}}
{{- $_ := set $ours.node "memory" "1536 MiB" -}}
{{- end -}}
{{- if $.Values.tls.enabled -}}
{{- $_ := set $ours "tls" (dict "directory" "/etc/quorate/tls") -}}
{{- end -}}
{{- range $section, $keys := mergeOverwrite (omit $config "bucket") $ours }}
[{{ $section }}]
{{- include "quorate.keys" $keys }}
{{- end }}
{{- range $config.bucket }}
[[bucket]]
{{- include "quorate.keys" . }}
{{- end }}
{{- end -}}

{{/* The nodes. Only a node with an empty volume reads them. */}}
{{- define "quorate.members" -}}
{{- range until (int .Values.nodes) }}
[[cluster.node]]
id = {{ include "quorate.id" (list $ .) | quote }}
address = {{ include "quorate.address" (list $ .) | quote }}
{{- end }}
{{- end -}}
