{{/* Settings that are valid one by one, but not together. The schema checks the rest. */}}
{{- define "kvd.checks" -}}
{{- include "kvd.check-texts" . -}}
{{- $mode := include "kvd.mode" . -}}
{{- $encrypted := include "kvd.secret" (dict "root" . "port" "clients") -}}
{{- if and .Values.gateway.domain (not (and $encrypted (eq $mode "subdomain"))) -}}
{{- fail "gateway.domain needs config.highAvailabilityMode subdomain, and tls.clients: only encrypted connections begin with a name" -}}
{{- end -}}
{{- if and $encrypted (eq $mode "path") -}}
{{- if regexMatch "client-crl-file|client-cert-allowed" (join " " .Values.config.flags) -}}
{{- fail "in the mode path, members do not see the certificates of clients, so config.flags cannot check these" -}}
{{- end -}}
{{- if not (include "kvd.gateway-secret" .) -}}
{{- fail "in the mode path, the gateway needs a certificate of its own: set gateway.secretName or tls.clients.issuer" -}}
{{- end -}}
{{- else if .Values.gateway.secretName -}}
{{- fail "gateway.secretName needs config.highAvailabilityMode path, and tls.clients" -}}
{{- end -}}
{{- range $port, $tls := .Values.tls -}}
{{- if and $tls.secretName $tls.secretPrefix -}}
{{- fail (printf "tls.%s: secretName and secretPrefix exclude each other" $port) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.tls.peers.secretPrefix (eq .Values.tls.peers.secretPrefix .Values.tls.clients.secretPrefix) -}}
{{- fail "tls: clients and peers need different values of secretPrefix" -}}
{{- end -}}
{{- with .Values.service -}}
{{- if and .nodePort (eq .type "ClusterIP") -}}
{{- fail "service.nodePort needs service.type NodePort or LoadBalancer" -}}
{{- end -}}
{{- if and (ne .type "LoadBalancer") (or .loadBalancerClass .loadBalancerSourceRanges $.Values.metallb.addresses) -}}
{{- fail "service.loadBalancerClass, service.loadBalancerSourceRanges and metallb.addresses need service.type LoadBalancer" -}}
{{- end -}}
{{- end -}}
{{- if and .Values.metallb.bgpPeers (ne .Values.metallb.mode "bgp") -}}
{{- fail "metallb.bgpPeers needs metallb.mode bgp" -}}
{{- end -}}
{{- with .Values.backup -}}
{{- if and (hasPrefix "file:" .to) (not (and .volumeClaim (hasPrefix "file:///backup/" .to))) -}}
{{- fail "backup.to: a folder must be in file:///backup/, on a volume that all members share: name its claim in backup.volumeClaim" -}}
{{- end -}}
{{- if and (not .to) (or .every .keep (and (not ($.Values.restore).from) (or .credentialsSecret .keySecret .volumeClaim))) -}}
{{- fail "backup.to is empty, so the other settings in backup have no effect: say where the backups go" -}}
{{- end -}}
{{- end -}}
{{- with .Values.restore -}}
{{- if and .from (ne $.Values.config.initialClusterState "new") -}}
{{- fail "restore.from founds a cluster: set it to \"\" together with config.initialClusterState \"existing\", or a replaced volume would get the old backup" -}}
{{- end -}}
{{- if and .from (not .history) (eq (trimSuffix "/" .from) (trimSuffix "/" $.Values.backup.to)) -}}
{{- fail "restore.from is also backup.to, so a pod that starts late would find the new cluster's backup too: set restore.history to the id that `kvctl snapshot list` shows" -}}
{{- end -}}
{{- if and (or .at .history) (not (contains "://" .from)) -}}
{{- fail "restore.at and restore.history need the location of scheduled backups in restore.from" -}}
{{- end -}}
{{- if and (regexMatch "^(file://)?/" .from) (not $.Values.backup.volumeClaim) -}}
{{- fail "restore.from: name the claim of that volume in backup.volumeClaim" -}}
{{- end -}}
{{- end -}}
{{- include "kvd.check-growth" . -}}
{{- include "kvd.check-quorum" . -}}
{{- end -}}

{{/* Templates write each value with `toJson`, so that no text becomes a number or another key. `toYaml | nindent` is not
safe, because YAML has line breaks that `nindent` does not know. This refuses the characters that JSON does not escape and
YAML does not keep. The namespace is a part of URLs, and of the commands in NOTES.txt. */}}
{{- define "kvd.check-texts" -}}
{{- range $name, $value := omit .Values "global" -}}
{{- if regexMatch "[\\x{7f}-\\x{9f}]" (toJson $value) -}}
{{- fail (printf "a text in %s has a control character" $name) -}}
{{- end -}}
{{- end -}}
{{- if not (regexMatch "^[a-z0-9-]+$" .Release.Namespace) -}}
{{- fail "the namespace may have only lowercase letters, digits and hyphens" -}}
{{- end -}}
{{- end -}}

{{/* If new members are told to found a cluster, are a majority, and do not reach the old ones at that moment, they form a
second cluster. `lookup` finds nothing in `helm template` and `helm lint`, so this protects only `helm upgrade`. */}}
{{- define "kvd.check-growth" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvd.name" .) -}}
{{- if and $running (eq .Values.config.initialClusterState "new") -}}
{{- if gt (int .Values.deployment.replicaCount) (int $running.spec.replicas) -}}
{{- fail (printf "the cluster has %d members already: to add more, set config.initialClusterState to \"existing\"" (int $running.spec.replicas)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A rollout begins with the last pod, whether or not the others are ready. This refuses an upgrade whose first restart
would cost the quorum. If the last pod is down itself, as after a wrong flag, its restart costs nothing. Fewer than three
members lose the quorum in every restart. rollout.yaml guards the later restarts. */}}
{{- define "kvd.check-quorum" -}}
{{- $name := include "kvd.name" . -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $restarts := ne (dig "metadata" "annotations" "checksum/pod" "" $running) (include "kvd.member-checksum" .) -}}
{{- $count := int (min .Values.deployment.replicaCount (dig "spec" "replicas" 0 $running)) -}}
{{- if and $restarts (ge $count 3) (not .Values.deployment.upgradeWhileDown) -}}
{{- $down := list -}}
{{- range $at := until $count -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $at) -}}
{{- $ready := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- $ready = or $ready (and (eq .type "Ready") (eq .status "True")) -}}
{{- end -}}
{{- if or (not $ready) (dig "metadata" "deletionTimestamp" "" $pod) -}}
{{- $down = append $down (printf "%s-%d" $name $at) -}}
{{- end -}}
{{- end -}}
{{- $last := printf "%s-%d" $name (sub $count 1) -}}
{{- if and (not (has $last $down)) (ge (len $down) (div (sub $count 1) 2)) -}}
{{- fail (printf "this upgrade would restart %s and lose the quorum, because these members are not ready: %s. Try again when they are, or see \"Upgrades\" in the chart's README.md" $last (join ", " $down)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
