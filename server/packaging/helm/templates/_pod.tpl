{{/* The settings that the pods of members and gateways share. */}}
{{- define "kvd.pod" -}}
# kvd talks to no API server. The variables of services would begin with KVD_, like those that set kvd's flags.
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.deployment.serviceAccountName }}
serviceAccountName: {{ . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
securityContext:
  {{- toYaml .Values.deployment.podSecurityContext | nindent 2 }}
{{- end -}}

{{/* The same for their containers. */}}
{{- define "kvd.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
# Nodes need a moment to send new connections elsewhere.
lifecycle:
  preStop: {sleep: {seconds: 5}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}
