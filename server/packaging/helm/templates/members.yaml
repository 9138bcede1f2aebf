{{- include "kvd.checks" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kvd.name" . | toJson }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    checksum/pod: {{ include "kvd.member-checksum" . | toJson }}
    {{- if include "kvd.has-policy" . }}
    kvd/admission-policy: "true"
    {{- end }}
spec:
  serviceName: {{ include "kvd.members" . | toJson }}
  replicas: {{ toJson .Values.deployment.replicaCount }}
  # A new cluster needs a majority of its members to become ready, so they cannot wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "kvd.selector" . | nindent 6 }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ toJson .Values.persistence.whenDeleted }}
    whenScaled: {{ toJson .Values.persistence.whenScaled }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ toJson . }}
        {{- end }}
        resources:
          requests:
            storage: {{ toJson .Values.persistence.size }}
  template:
    {{- include "kvd.member" . | nindent 4 }}
