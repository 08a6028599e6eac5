{{/* The names and labels of the chart's objects, and of its nodes. */}}

{{/* NAME. The name of a CronJob has at most 52 characters, and ours ends with "-backup". */}}
{{- define "quorate.name" -}}
{{- $name := ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) -}}
{{- $name | trunc 45 | trimSuffix "-" -}}
{{- end -}}

{{/* What follows the host name of a pod in its address. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The id of a node, from (list $ ORDINAL). */}}
{{- define "quorate.id" -}}
{{- get ((first .).Values.nodeIds | default dict) (toString (last .)) | default (printf "n%d" (last .)) -}}
{{- end -}}

{{/* Where others reach a node, from (list $ ORDINAL). */}}
{{- define "quorate.address" -}}
{{ include "quorate.name" (first .) }}-{{ last . }}.{{ include "quorate.domain" (first .) }}:7400
{{- end -}}

{{- define "quorate.tlsSecret" -}}
{{- .Values.tls.secretName | default (printf "%s-tls" (include "quorate.name" .)) -}}
{{- end -}}

{{/* The labels of all pods of a release. */}}
{{- define "quorate.release" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The labels of the nodes' pods. The chart's version is not among them: a new one would restart them all. */}}
{{- define "quorate.selector" -}}
{{ include "quorate.release" . }}
app.kubernetes.io/component: node
{{- end -}}

{{/* The metadata of an object, from (list $ END-OF-ITS-NAME). */}}
{{- define "quorate.metadata" -}}
{{- $ := first . -}}
name: {{ include "quorate.name" $ }}{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "quorate.release" $ | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version | replace "+" "_" }}
{{- end -}}
