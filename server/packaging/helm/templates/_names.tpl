{{/* The name of all objects. Kubernetes adds up to eleven characters to it in a label of at most 63. */}}
{{- define "kvd.name" -}}
{{- $name := .Release.Name -}}
{{- if not (contains .Chart.Name $name) -}}
{{- $name = printf "%s-%s" $name .Chart.Name -}}
{{- end -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The headless service, which gives each member a name. */}}
{{- define "kvd.members" -}}
{{- include "kvd.name" . }}-members
{{- end -}}

{{/* The host name of a member: of a number, or of the pod that reads it from its environment. It has no domain of the
cluster, because the search list of each pod adds it. */}}
{{- define "kvd.host" -}}
{{- $pod := .pod -}}
{{- with .root -}}
{{- $pod }}.{{ include "kvd.members" . }}.{{ .Release.Namespace }}.svc
{{- end -}}
{{- end -}}

{{/* The labels that select the pods. They can never change. */}}
{{- define "kvd.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ toJson .Release.Name }}
{{- end -}}

{{- define "kvd.labels" -}}
{{ include "kvd.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | toJson }}
app.kubernetes.io/managed-by: {{ toJson .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The entries of a map, to continue one that the chart has begun. */}}
{{- define "kvd.entries" -}}
{{- $lines := list -}}
{{- range $key, $value := . -}}
{{- $lines = append $lines (print (toJson $key) ": " (toJson $value)) -}}
{{- end -}}
{{- join "\n" $lines -}}
{{- end -}}

{{/* The secret with the certificate of a port, "clients" or "peers", or the prefix of the members' own secrets; empty if the
port is not encrypted. */}}
{{- define "kvd.secret" -}}
{{- $tls := index .root.Values.tls .port -}}
{{- if $tls.secretName -}}
{{- $tls.secretName -}}
{{- else if $tls.secretPrefix -}}
{{- $tls.secretPrefix -}}
{{- else if $tls.issuer.name -}}
{{- include "kvd.name" .root }}-{{ .port }}-tls
{{- end -}}
{{- end -}}

{{/* The directory of a port's certificate in a pod. */}}
{{- define "kvd.certificates" -}}
/etc/kvd/{{ .port }}{{ if not (index .root.Values.tls .port).secretName }}/$(POD_NAME){{ end }}
{{- end -}}

{{- define "kvd.scheme" -}}
{{- if include "kvd.secret" . }}https{{ else }}http{{ end -}}
{{- end -}}

{{/* The URL at which the other members reach a pod. */}}
{{- define "kvd.peer-url" -}}
{{- include "kvd.scheme" (dict "root" .root "port" "peers") }}://{{ include "kvd.host" . }}:2380
{{- end -}}

{{- define "kvd.client-url" -}}
{{- include "kvd.scheme" (dict "root" .root "port" "clients") }}://{{ include "kvd.host" . }}:2379
{{- end -}}

{{/* Not empty if the release has an admission policy. The setting is missing after `--reuse-values` from 0.1.0. */}}
{{- define "kvd.has-policy" -}}
{{- if and (ge (int .Values.deployment.replicaCount) 3) (ne (toString .Values.deployment.admissionPolicy) "false") }}true{{ end -}}
{{- end -}}

{{/* The name of MetalLB's objects. All namespaces share that of MetalLB, so this one is in the name. */}}
{{- define "kvd.pool" -}}
{{- .Release.Namespace }}-{{ include "kvd.name" . }}
{{- end -}}
