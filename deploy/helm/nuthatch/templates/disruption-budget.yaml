# Any two pods may be the two copies of a shard.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "nuthatch.name" . | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "nuthatch.selector" . | nindent 6 }}
