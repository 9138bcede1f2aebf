{{- with .Values.networkPolicy }}
{{- if .enabled }}
{{- /* Members also ask each other's port for clients. An empty list of sources would admit everybody, and with the
members no list is empty. */}}
{{- $members := dict "podSelector" (dict "matchLabels" (include "kvd.selector" $ | fromYaml)) }}
{{- $gateways := dict "podSelector" (dict "matchLabels" (include "kvd.gateway-selector" $ | fromYaml)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvd.name" $ }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvd.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: clients}]
      from:
        {{- toYaml (prepend .clients $members) | nindent 8 }}
    - ports: [{port: peers}]
      from:
        {{- toYaml (list $members) | nindent 8 }}
    {{- if include "kvd.mode" $ }}
    - ports: [{port: clients}, {port: metrics}]
      from:
        {{- toYaml (list $gateways) | nindent 8 }}
    {{- end }}
    {{- with .metrics }}
    - ports: [{port: metrics}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- if include "kvd.mode" $ }}
---
# Members admit the gateways, so these must admit the same clients and no others.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvd.name" $ }}-gateway
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  {{- toYaml $gateways | nindent 2 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: clients}]
      from:
        {{- toYaml (prepend .clients $members) | nindent 8 }}
{{- end }}
{{- end }}
{{- end }}
