{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kvd.name" $ | toJson }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- include "kvd.entries" . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "kvd.selector" $ | nindent 6 }}
      app.kubernetes.io/component: members
  endpoints:
    - port: metrics
      interval: {{ toJson .interval }}
{{- end }}
{{- end }}
