{{/* "path" or "subdomain"; empty if there is no gateway. */}}
{{- define "kvd.mode" -}}
{{- with .Values.config.highAvailabilityMode }}{{ if ne . "off" }}{{ . }}{{ end }}{{ end -}}
{{- end -}}

{{/* The domain in which each member has a name. By default, it is the one that the cluster's DNS knows already. */}}
{{- define "kvd.domain" -}}
{{- .Values.gateway.domain | default (printf "%s.%s.svc" (include "kvd.members" .) .Release.Namespace) -}}
{{- end -}}

{{/* The labels that select the gateway's pods, and no member. */}}
{{- define "kvd.gateway-selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-gateway
app.kubernetes.io/instance: {{ toJson .Release.Name }}
{{- end -}}

{{/* The secret with the gateway's certificate; empty if it ends no encryption. */}}
{{- define "kvd.gateway-secret" -}}
{{- if .Values.gateway.secretName -}}
{{- .Values.gateway.secretName -}}
{{- else if and .Values.tls.clients.issuer.name (eq (include "kvd.mode" .) "path") -}}
{{- include "kvd.name" . }}-gateway-tls
{{- end -}}
{{- end -}}

{{/* The flags of the gateway, as a list in YAML. */}}
{{- define "kvd.gateway-flags" -}}
{{- $mode := include "kvd.mode" . -}}
{{- $endpoints := list -}}
{{- range $at := until (int .Values.deployment.replicaCount) -}}
{{- $pod := printf "%s-%d" (include "kvd.name" $) $at -}}
{{- $name := eq $mode "path" | ternary $pod (printf "%s.%s" $pod (include "kvd.domain" $)) -}}
{{- $endpoints = append $endpoints (printf "%s=%s" $name (include "kvd.client-url" (dict "root" $ "pod" $pod))) -}}
{{- end -}}
- {{ print "--high-availability-mode=" $mode | toJson }}
- {{ print "--listen-addr=" .Values.config.listenAddress ":2379" | toJson }}
- {{ print "--endpoints=" (join "," $endpoints) | toJson }}
- --retry-delay=5s
- --health-port=2381
{{- if include "kvd.gateway-secret" . }}
- --cert-file=/etc/kvd/gateway/tls.crt
- --key-file=/etc/kvd/gateway/tls.key
- --cacert=/etc/kvd/gateway/ca.crt
{{- if .Values.tls.clients.requireCertificates }}
- --trusted-ca-file=/etc/kvd/gateway/ca.crt
- --cert=/etc/kvd/gateway/tls.crt
- --key=/etc/kvd/gateway/tls.key
{{- end }}
{{- end }}
{{- end -}}
