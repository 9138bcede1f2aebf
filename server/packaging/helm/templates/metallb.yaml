{{- with .Values.metallb }}
{{- if .addresses }}
{{- $pool := include "kvd.pool" $ }}
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: {{ toJson $pool }}
  namespace: {{ toJson .namespace }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  addresses: {{ toJson .addresses }}
  # Only for the service that asks for this pool.
  autoAssign: false
---
apiVersion: metallb.io/v1beta1
kind: {{ eq .mode "bgp" | ternary "BGPAdvertisement" "L2Advertisement" }}
metadata:
  name: {{ toJson $pool }}
  namespace: {{ toJson .namespace }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec:
  ipAddressPools: [{{ toJson $pool }}]
  {{- if .bgpPeers }}
  peers:
    {{- range $at, $_ := .bgpPeers }}
    - {{ print $pool "-" $at | toJson }}
    {{- end }}
  {{- end }}
{{- range $at, $peer := .bgpPeers }}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata:
  name: {{ print $pool "-" $at | toJson }}
  namespace: {{ toJson $.Values.metallb.namespace }}
  labels:
    {{- include "kvd.labels" $ | nindent 4 }}
spec: {{ toJson $peer }}
{{- end }}
{{- end }}
{{- end }}
