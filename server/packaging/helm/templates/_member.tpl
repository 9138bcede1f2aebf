{{/* The pod of a member. */}}
{{- define "kvd.member" -}}
{{- $clients := include "kvd.secret" (dict "root" . "port" "clients") -}}
{{- $peers := include "kvd.secret" (dict "root" . "port" "peers") -}}
metadata:
  labels:
    {{- include "kvd.selector" . | nindent 4 }}
    {{- with .Values.deployment.podLabels }}
    {{- include "kvd.entries" . | nindent 4 }}
    {{- end }}
  annotations:
    kubectl.kubernetes.io/default-container: kvd
    {{- if .Values.metrics.annotations }}
    prometheus.io/scrape: "true"
    prometheus.io/port: "2381"
    {{- end }}
    {{- with .Values.deployment.podAnnotations }}
    {{- include "kvd.entries" . | nindent 4 }}
    {{- end }}
spec:
  {{- include "kvd.placement" . | nindent 2 }}
  {{- include "kvd.pod" . | nindent 2 }}
  # kvd ends at most 30 s after the signal, which comes after the pause in preStop.
  terminationGracePeriodSeconds: 45
  {{- if (.Values.restore).from }}
  initContainers:
    {{- include "kvd.restore" . | nindent 4 }}
  {{- end }}
  containers:
    - name: kvd
      {{- include "kvd.container" . | nindent 6 }}
      {{- include "kvd.pause-before-stop" . | nindent 6 }}
      command:
        - kvd
        {{- include "kvd.flags" . | nindent 8 }}
      env:
        {{- include "kvd.identity" . | nindent 8 }}
        # For `kubectl exec POD -- kvctl`.
        - name: KVCTL_ENDPOINTS
          value: {{ include "kvd.client-url" (dict "root" . "pod" "$(POD_NAME)") | toJson }}
        {{- if $clients }}
        {{- $files := include "kvd.certificates" (dict "root" . "port" "clients") }}
        - name: KVCTL_CACERT
          value: {{ $files }}/ca.crt
        - name: KVCTL_CERT
          value: {{ $files }}/tls.crt
        - name: KVCTL_KEY
          value: {{ $files }}/tls.key
        {{- end }}
      {{- with .Values.backup.credentialsSecret }}
      envFrom:
        - secretRef: {name: {{ toJson . }}}
      {{- end }}
      ports:
        - {name: clients, containerPort: 2379}
        - {name: peers, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      # The port for metrics needs no certificate. Starting may mean to read a large state, or to fetch it from
      # another member, so it may take an hour. `/readyz` would restart members that wait for a majority.
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 2
        timeoutSeconds: 15
        failureThreshold: 1800
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: 3
      resources: {{ toJson .Values.deployment.resources }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/kvd}
        {{- if $clients }}
        - {name: clients, mountPath: /etc/kvd/clients, readOnly: true}
        {{- end }}
        {{- if $peers }}
        - {name: peers, mountPath: /etc/kvd/peers, readOnly: true}
        {{- end }}
        {{- include "kvd.backup-mounts" . | nindent 8 }}
  {{- if or $clients $peers .Values.backup.keySecret .Values.backup.volumeClaim }}
  volumes:
    {{- range $port, $secret := dict "clients" $clients "peers" $peers }}
    {{- if (index $.Values.tls $port).secretName }}
    - name: {{ $port }}
      secret: {secretName: {{ toJson $secret }}, defaultMode: 0440}
    {{- else if $secret }}
    - name: {{ $port }}
      {{- /* All pods have one template, and a mount with `subPathExpr` would miss renewed certificates. The list has every
      possible member, so that a new one restarts no other. */}}
      projected:
        defaultMode: 0440
        sources:
          {{- range $at := until 7 }}
          - secret:
              name: {{ printf "%s-%d" $secret $at | toJson }}
              optional: true
              items:
                {{- range list "tls.crt" "tls.key" "ca.crt" }}
                - {key: {{ . }}, path: {{ printf "%s-%d/%s" (include "kvd.name" $) $at . | toJson }}}
                {{- end }}
          {{- end }}
    {{- end }}
    {{- end }}
    {{- with .Values.backup.keySecret }}
    - name: backup-key
      secret: {secretName: {{ toJson . }}, defaultMode: 0440}
    {{- end }}
    {{- with .Values.backup.volumeClaim }}
    - name: backup
      persistentVolumeClaim: {claimName: {{ toJson . }}}
    {{- end }}
  {{- end }}
{{- end -}}

{{/* The variables that tell a pod which member it is. */}}
{{- define "kvd.identity" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: INITIAL_CLUSTER
  valueFrom: {configMapKeyRef: {name: {{ print (include "kvd.name" .) "-initial-cluster" | toJson }}, key: members}}
- name: INITIAL_CLUSTER_STATE
  valueFrom: {configMapKeyRef: {name: {{ print (include "kvd.name" .) "-initial-cluster" | toJson }}, key: state}}
{{- end -}}

{{- define "kvd.backup-mounts" -}}
{{- if .Values.backup.keySecret }}
- {name: backup-key, mountPath: /etc/kvd/backup, readOnly: true}
{{- end }}
{{- if .Values.backup.volumeClaim }}
- {name: backup, mountPath: /backup}
{{- end }}
{{- end -}}

{{/* The container that fills an empty volume from a backup. It runs at each start of the pod, and knows its own work by the
token, so it fails on a volume with any other data. */}}
{{- define "kvd.restore" -}}
{{- $restore := .Values.restore -}}
- name: restore
  {{- include "kvd.container" . | nindent 2 }}
  command:
    - kvctl
    - snapshot
    - restore
    - {{ toJson $restore.from }}
    {{- range $flag := list "at" "history" }}
    {{- with index $restore $flag }}
    - {{ print "--" $flag "=" . | toJson }}
    {{- end }}
    {{- end }}
    {{- if and .Values.backup.keySecret (contains "://" $restore.from) }}
    - --backup-key-file=/etc/kvd/backup/backup.key
    {{- end }}
    {{- range .Values.config.flags }}
    {{- if hasPrefix "--wal-dir=" . }}
    - {{ toJson . }}
    {{- end }}
    {{- end }}
    - --once
    - --name=$(POD_NAME)
    - --data-dir=/var/lib/kvd/data
    - --initial-cluster=$(INITIAL_CLUSTER)
    - {{ print "--initial-cluster-token=restored-" (toJson $restore | sha256sum | trunc 16) | toJson }}
    - {{ print "--initial-advertise-peer-urls=" (include "kvd.peer-url" (dict "root" . "pod" "$(POD_NAME)")) | toJson }}
  env:
    {{- include "kvd.identity" . | nindent 4 }}
  {{- with .Values.backup.credentialsSecret }}
  envFrom:
    - secretRef: {name: {{ toJson . }}}
  {{- end }}
  resources: {{ toJson .Values.deployment.resources }}
  volumeMounts:
    - {name: data, mountPath: /var/lib/kvd}
    {{- include "kvd.backup-mounts" . | nindent 4 }}
{{- end -}}

{{/* Changes whenever an upgrade would restart the members. */}}
{{- define "kvd.member-checksum" -}}
{{- include "kvd.member" . | fromYaml | toJson | sha256sum -}}
{{- end -}}
