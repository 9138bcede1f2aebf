{{- with .Values.networkPolicy }}
{{- if .enabled }}
{{- /* Members also ask each other's port for clients. An empty list of sources would admit everybody, and with the
members no list is empty. */}}
{{- $members := dict "podSelector" (dict "matchLabels" (include "kvd.selector" $ | fromYaml)) }}
{{- $gateways := dict "podSelector" (dict "matchLabels" (include "kvd.gateway-selector" $ | fromYaml)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvd.name" $ | toJson }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvd.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: clients}]
      from: {{ toJson (prepend .clients $members) }}
    - ports: [{port: peers}]
      from: {{ toJson (list $members) }}
    {{- if include "kvd.mode" $ }}
    - ports: [{port: clients}, {port: metrics}]
      from: {{ toJson (list $gateways) }}
    {{- end }}
    {{- with .metrics }}
    - ports: [{port: metrics}]
      from: {{ toJson . }}
    {{- end }}
{{- if include "kvd.mode" $ }}
---
# Members admit the gateways, so these must admit the same clients and no others.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ print (include "kvd.name" $) "-gateway" | toJson }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  podSelector: {{ toJson $gateways.podSelector }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: clients}]
      from: {{ toJson (prepend .clients $members) }}
{{- end }}
{{- end }}
{{- end }}
