{{- $members := int .Values.deployment.replicaCount }}
{{- /* A single member has no majority to keep, and a budget would only keep its node from being drained. */}}
{{- if gt $members 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvd.name" . | toJson }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  # The remaining members are a majority. Pods that are not ready count as evicted.
  maxUnavailable: {{ div (sub $members 1) 2 }}
  selector:
    matchLabels:
      {{- include "kvd.selector" . | nindent 6 }}
{{- end }}
