{{- if .Values.networkPolicy.enabled -}}
# Closes the port of the metrics. The probes still reach it: no policy keeps a machine from its own pods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7400}]
      from:
        - podSelector:
            matchLabels:
              {{- include "quorate.release" . | nindent 14 }}
    - ports: [{port: 7400}, {port: 6379}, {port: 8400}]
      {{- with .Values.networkPolicy.clientsFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- with .Values.networkPolicy.metricsFrom }}
    - ports: [{port: 9400}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
