{{/* The flags of a member, as a list in YAML. They are the same for all, because all pods have one template; the pod's
environment has what differs. */}}
{{- define "kvd.flags" -}}
{{- $own := dict "root" . "pod" "$(POD_NAME)" -}}
{{- $clients := include "kvd.secret" (dict "root" . "port" "clients") -}}
{{- $peers := include "kvd.secret" (dict "root" . "port" "peers") -}}
{{- $clientFiles := include "kvd.certificates" (dict "root" . "port" "clients") -}}
{{- $peerFiles := include "kvd.certificates" (dict "root" . "port" "peers") -}}
{{- $listen := .Values.config.listenAddress -}}
- --name=$(POD_NAME)
- --data-dir=/var/lib/kvd/data
- {{ print "--listen-client-urls=" (include "kvd.scheme" (dict "root" . "port" "clients")) "://" $listen ":2379" | toJson }}
- {{ print "--advertise-client-urls=" (include "kvd.client-url" $own) | toJson }}
- {{ print "--listen-peer-urls=" (include "kvd.scheme" (dict "root" . "port" "peers")) "://" $listen ":2380" | toJson }}
- {{ print "--initial-advertise-peer-urls=" (include "kvd.peer-url" $own) | toJson }}
- {{ print "--listen-metrics-urls=http://" $listen ":2381" | toJson }}
- --initial-cluster=$(INITIAL_CLUSTER)
- --initial-cluster-state=$(INITIAL_CLUSTER_STATE)
{{- with include "kvd.mode" . }}
- {{ print "--high-availability-mode=" . | toJson }}
{{- if eq . "subdomain" }}
- {{ print "--shared-domain=" (include "kvd.domain" $) ":" (empty $.Values.gateway.domain | ternary 2379 $.Values.gateway.port) | toJson }}
{{- end }}
{{- end }}
{{- if $clients }}
- --cert-file={{ $clientFiles }}/tls.crt
- --key-file={{ $clientFiles }}/tls.key
{{- if .Values.tls.clients.requireCertificates }}
- --client-cert-auth
- --trusted-ca-file={{ $clientFiles }}/ca.crt
{{- if include "kvd.gateway-secret" . }}
- --trusted-proxies=kvd-gateway
{{- end }}
{{- end }}
{{- end }}
{{- if $peers }}
- --peer-cert-file={{ $peerFiles }}/tls.crt
- --peer-key-file={{ $peerFiles }}/tls.key
- --peer-client-cert-auth
- --peer-trusted-ca-file={{ $peerFiles }}/ca.crt
{{- if and .Values.tls.peers.issuer.name (not (contains "--peer-cert-allowed" (join " " .Values.config.flags))) }}
- --peer-cert-allowed-cn=kvd-peer
{{- end }}
{{- end }}
{{- with .Values.backup }}
{{- if .to }}
{{- /* Kubernetes replaces $(NAME) in a command with a variable, which may hold a secret. */}}
- {{ print "--backup-to=" .to | replace "$" "$$" | toJson }}
{{- with .every }}
- {{ print "--backup-every=" . | toJson }}
{{- end }}
{{- with .keep }}
- {{ print "--backup-keep=" . | toJson }}
{{- end }}
{{- if .keySecret }}
- --backup-key-file=/etc/kvd/backup/backup.key
{{- end }}
{{- end }}
{{- end }}
{{- range .Values.config.flags }}
- {{ toJson . }}
{{- end }}
{{- end -}}
