# One file for each pod, under its host name. So the pods share a command, and nodeIds restarts none of them.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  {{- with include "quorate.defaultRedisLevel" . }}
  annotations:
    quorate/default-redis-level: {{ . }}
  {{- end }}
data:
  {{- $members := include "quorate.members" . }}
  {{- range until (int .Values.nodes) }}
  {{- $host := printf "%s-%d" (include "quorate.name" $) . }}
  {{- $id := get ($.Values.nodeIds | default dict) (toString .) | default $host }}
  {{ $host }}.toml: |
    {{- print (include "quorate.settings" (list $ $id)) $members | trim | nindent 4 }}
  {{- end }}
