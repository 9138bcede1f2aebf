{{- if include "kvd.mode" . }}
{{- $secret := include "kvd.gateway-secret" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ print (include "kvd.name" .) "-gateway" | toJson }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  replicas: {{ toJson .Values.gateway.replicaCount }}
  selector:
    matchLabels:
      {{- include "kvd.gateway-selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kvd.gateway-selector" . | nindent 8 }}
    spec:
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ toJson . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "kvd.gateway-selector" $ | nindent 14 }}
        {{- end }}
      {{- with .Values.deployment.priorityClassName }}
      priorityClassName: {{ toJson . }}
      {{- end }}
      {{- include "kvd.pod" . | nindent 6 }}
      containers:
        - name: gateway
          {{- include "kvd.container" . | nindent 10 }}
          {{- include "kvd.pause-before-stop" . | nindent 10 }}
          command:
            - kvd
            - gateway
            - start
            {{- include "kvd.gateway-flags" . | nindent 12 }}
          ports:
            - {name: clients, containerPort: 2379}
          readinessProbe:
            tcpSocket: {port: clients}
            periodSeconds: 5
          resources: {{ toJson .Values.gateway.resources }}
      {{- with $secret }}
          volumeMounts:
            - {name: gateway, mountPath: /etc/kvd/gateway, readOnly: true}
      volumes:
        - name: gateway
          secret: {secretName: {{ toJson . }}, defaultMode: 0440}
      {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ print (include "kvd.name" .) "-gateway" | toJson }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "kvd.gateway-selector" . | nindent 6 }}
{{- end }}
