{{- $service := include "kvd.name" . }}
{{- $qualified := printf "%s.%s" $service .Release.Namespace }}
{{- $shared := concat (list $service $qualified (print $qualified ".svc") (print $qualified ".svc.cluster.local")) .Values.tls.clients.names }}
{{- range $port := list "clients" "peers" }}
{{- $tls := index $.Values.tls $port }}
{{- if $tls.issuer.name }}
{{- $all := until (int $.Values.deployment.replicaCount) }}
{{- /* One certificate for each member, or one for all if the settings name one secret. */}}
{{- range $own := empty $tls.secretName | ternary $all (list -1) }}
{{- $suffix := empty $tls.secretName | ternary (printf "-%d" $own) "" }}
{{- $owners := empty $tls.secretName | ternary (list $own) $all }}
{{- $names := list }}
{{- /* The member's own name, because members look up the names in a certificate that another one shows. */}}
{{- range $at := $owners }}
{{- $names = append $names (include "kvd.host" (dict "root" $ "pod" (printf "%s-%d" $service $at))) }}
{{- end }}
{{- if eq $port "clients" }}
{{- $names = concat $names (list "localhost") $shared }}
{{- with $.Values.gateway.domain }}
{{- $names = append $names . }}
{{- range $at := $owners }}
{{- $names = append $names (printf "%s-%d.%s" $service $at $.Values.gateway.domain) }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ print $service "-" $port $suffix | toJson }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  secretName: {{ print (include "kvd.secret" (dict "root" $ "port" $port)) $suffix | toJson }}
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
