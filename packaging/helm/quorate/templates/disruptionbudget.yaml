# Any two nodes may hold copies of the same key, so only one is evicted at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
