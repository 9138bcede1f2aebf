{{/* The settings that the pods of members and gateways share. */}}
{{- define "kvd.pod" -}}
# kvd talks to no API server. The variables of services would begin with KVD_, like those that set kvd's flags.
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.deployment.serviceAccountName }}
serviceAccountName: {{ toJson . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ toJson . }}
  {{- end }}
{{- end }}
securityContext: {{ toJson .Values.deployment.podSecurityContext }}
{{- end -}}

{{/* The same for their containers. */}}
{{- define "kvd.container" -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | toJson }}
imagePullPolicy: {{ toJson .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{- define "kvd.pause-before-stop" -}}
# Nodes need a moment to send new connections elsewhere.
lifecycle:
  preStop: {sleep: {seconds: 5}}
{{- end -}}
