# Gives each pod its name in DNS, also before it is ready: a node gets ready only when the others reach it.
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (list . "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ipFamilies: [IPv4]
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: native, port: 7400, targetPort: native}
---
# Sends clients to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  ipFamilies: [IPv4]
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: native, port: 7400, targetPort: native}
    - {name: redis, port: 6379, targetPort: redis}
    - {name: {{ ternary "https" "http" .Values.tls.enabled }}, port: 8400, targetPort: http}
