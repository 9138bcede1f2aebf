# Members read this when they start. It is not in the pods' template, because then every change of the number of members
# would restart all of them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ print (include "kvd.name" .) "-initial-cluster" | toJson }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
data:
  {{- $members := list }}
  {{- range $at := until (int .Values.deployment.replicaCount) }}
  {{- $pod := printf "%s-%d" (include "kvd.name" $) $at }}
  {{- $members = append $members (printf "%s=%s" $pod (include "kvd.peer-url" (dict "root" $ "pod" $pod))) }}
  {{- end }}
  members: {{ join "," $members | toJson }}
  state: {{ .Values.config.initialClusterState | toJson }}
