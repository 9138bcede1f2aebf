{{- $service := include "kvd.name" . }}
{{- $qualified := printf "%s.%s" $service .Release.Namespace }}
{{- $shared := concat (list $service $qualified (print $qualified ".svc") (print $qualified ".svc.cluster.local")) .Values.tls.clients.names }}
{{- range $port := list "clients" "peers" }}
{{- $tls := index $.Values.tls $port }}
{{- if $tls.issuer.name }}
{{- $names := list }}
{{- /* Each member's own name, because members look up the names in a certificate that another one shows. */}}
{{- range $at := until (int $.Values.deployment.replicaCount) }}
{{- $names = append $names (include "kvd.host" (dict "root" $ "pod" (printf "%s-%d" (include "kvd.name" $) $at))) }}
{{- end }}
{{- if eq $port "clients" }}
{{- $names = concat $names (list "localhost") $shared }}
{{- with $.Values.gateway.domain }}
{{- $names = append $names . }}
{{- range $at := until (int $.Values.deployment.replicaCount) }}
{{- $names = append $names (printf "%s-%d.%s" $service $at $.Values.gateway.domain) }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ print $service "-" $port | toJson }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "kvd.secret" (dict "root" $ "port" $port) | toJson }}
  issuerRef: {{ toJson $tls.issuer }}
  {{- if eq $port "peers" }}
  # The clients' certificate has the members' host names too, and may have the same CA.
  commonName: kvd-peer
  {{- end }}
  dnsNames: {{ toJson $names }}
  # A member is also a client of the others.
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
{{- end }}
{{- end }}
{{- if and .Values.tls.clients.issuer.name (include "kvd.gateway-secret" .) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ print $service "-gateway" | toJson }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  secretName: {{ include "kvd.gateway-secret" . | toJson }}
  issuerRef: {{ toJson .Values.tls.clients.issuer }}
  commonName: kvd-gateway
  dnsNames: {{ toJson $shared }}
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
{{- end }}
