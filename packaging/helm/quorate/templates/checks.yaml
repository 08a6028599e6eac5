{{- /* Refuses what values.schema.json cannot judge, or cannot explain. It renders nothing. */ -}}

{{- if not .Values.image -}}
  {{- fail "set image: build it from packaging/Containerfile, and push it to a registry that your cluster reads" -}}
{{- end -}}

{{- $owned := list "cluster.node" "node.id" "node.data_dir" "node.listen" "node.metrics_address" -}}
{{- range concat $owned (list "redis.address" "http.address" "tls.directory") -}}
  {{- $path := splitList "." . -}}
  {{- if hasKey (get ($.Values.config | default dict) (first $path) | default dict) (last $path) -}}
    {{- fail (printf "remove config.%s: the chart sets it" .) -}}
  {{- end -}}
{{- end -}}

{{- $copies := int (dig "cluster" "replicas" 1 (.Values.config | default dict)) -}}
{{- if gt $copies (int .Values.nodes) -}}
  {{- fail (printf "config.cluster.replicas is %d: set nodes to that or more" $copies) -}}
{{- end -}}

{{- $files := list "authority.pem" "secret" -}}
{{- range until (int .Values.nodes) -}}
  {{- $id := include "quorate.id" (list $ .) -}}
  {{- if has (printf "%s.pem" $id) $files -}}
    {{- fail (printf "two pods would be node %s: choose another id in nodeIds" $id) -}}
  {{- end -}}
  {{- $files = append $files (printf "%s.pem" $id) -}}
{{- end -}}

{{- /* `helm template` sees no Secret, and one may be made later. Until then the pods wait. */ -}}
{{- $secret := include "quorate.tlsSecret" . -}}
{{- with and .Values.tls.enabled (lookup "v1" "Secret" .Release.Namespace $secret).data -}}
  {{- $found := . -}}
  {{- if hasKey $found "authority.key" -}}
    {{- fail (printf "take authority.key out of the Secret %s: it makes any certificate" $secret) -}}
  {{- end -}}
  {{- range $files -}}
    {{- if not (hasKey $found .) -}}
      {{- fail (printf "the Secret %s lacks %s: make it with `quorate cert`, and add it" $secret .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if and .Values.backup.enabled (eq (empty .Values.backup.s3) (empty .Values.backup.claimName)) -}}
  {{- fail "say where backups go: set either backup.s3 or backup.claimName" -}}
{{- end -}}
