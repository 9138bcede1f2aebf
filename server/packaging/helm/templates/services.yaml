{{- /* For clients: any member that is ready, or any gateway. */ -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.name" . | toJson }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  {{- $annotations := .Values.service.annotations }}
  {{- if .Values.metallb.addresses }}
  {{- $annotations = merge (dict "metallb.io/address-pool" (include "kvd.pool" .)) $annotations }}
  {{- end }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- with .Values.service }}
  type: {{ toJson .type }}
  {{- if ne .type "ClusterIP" }}
  externalTrafficPolicy: {{ toJson .externalTrafficPolicy }}
  {{- end }}
  {{- with .loadBalancerClass }}
  loadBalancerClass: {{ toJson . }}
  {{- end }}
  {{- with .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  ports:
    - name: clients
      port: 2379
      targetPort: clients
      {{- with .nodePort }}
      nodePort: {{ toJson . }}
      {{- end }}
  {{- end }}
  selector:
    {{- include (empty (include "kvd.mode" .) | ternary "kvd.selector" "kvd.gateway-selector") . | nindent 4 }}
---
# Gives each member a name, at which the others find it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.members" . | toJson }}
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
