# Evict at most one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "leasenode.name" . }}
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "leasenode.selector" . | nindent 6 }}
