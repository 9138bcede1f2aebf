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
  name: {{ include "kvd.name" $ }}-{{ $port }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "kvd.secret" (dict "root" $ "port" $port) }}
  issuerRef:
    {{- toYaml $tls.issuer | nindent 4 }}
  dnsNames:
    {{- toYaml $names | nindent 4 }}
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
  name: {{ $service }}-gateway
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  secretName: {{ include "kvd.gateway-secret" . }}
  issuerRef:
    {{- toYaml .Values.tls.clients.issuer | nindent 4 }}
  commonName: kvd-gateway
  dnsNames:
    {{- toYaml $shared | nindent 4 }}
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
{{- end }}
