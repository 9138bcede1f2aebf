{{- /* For clients: any member that is ready, or any gateway. */ -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.name" . }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  {{- $annotations := .Values.service.annotations }}
  {{- if .Values.metallb.addresses }}
  {{- $annotations = merge (dict "metallb.io/address-pool" (include "kvd.pool" .)) $annotations }}
  {{- end }}
  {{- with $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.service }}
  type: {{ .type }}
  {{- if ne .type "ClusterIP" }}
  externalTrafficPolicy: {{ .externalTrafficPolicy }}
  {{- end }}
  {{- with .loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  {{- with .loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  ports:
    - name: clients
      port: 2379
      targetPort: clients
      {{- with .nodePort }}
      nodePort: {{ . }}
      {{- end }}
  {{- end }}
  selector:
    {{- include (empty (include "kvd.mode" .) | ternary "kvd.selector" "kvd.gateway-selector") . | nindent 4 }}
---
# Gives each member a name, at which the others find it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.members" . }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  # Members must find each other before any of them can be ready.
  publishNotReadyAddresses: true
  ports:
    - {name: clients, port: 2379, targetPort: clients}
    - {name: peers, port: 2380, targetPort: peers}
    - {name: metrics, port: 2381, targetPort: metrics}
  selector:
    {{- include "kvd.selector" . | nindent 4 }}
