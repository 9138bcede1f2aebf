# The settings of the chart, with their defaults.

# Name of all objects, of lowercase letters, digits and hyphens. By default the release's name, with "kvd" if that is
# not in it.
fullnameOverride: ""

image:
  repository: kvd
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets for the registry.
  pullSecrets: []

deployment:
  # Number of members: 1, 3, 5 or 7. To change it later, see "Adding and removing members" in README.md.
  replicaCount: 3
  # An admission policy makes a rollout wait while the next restart would cost the quorum. It belongs to no namespace, so
  # turn it off if you may change only your own. See "Upgrades" in README.md.
  admissionPolicy: true
  # Lets `helm upgrade` change the pods although a member is down. Only the admission policy then keeps the quorum.
  upgradeWhileDown: false
  # "required": two members never run on the same host. "preferred": they do if there are too few hosts.
  separateHosts: required
  # The same for zones, where "required" spreads the members evenly, and needs hosts with a zone's label.
  separateZones: preferred
  priorityClassName: ""
  serviceAccountName: ""
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  nodeSelector: {}
  tolerations: []
  # Further annotations and labels of the pods.
  podAnnotations: {}
  podLabels: {}
  # The user in kvd's image. A setting is left out if it is null.
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault

config:
  # How clients reach a certain member through one shared address: "off", "path" or "subdomain".
  # Unless it is "off", the service leads to gateways.
  highAvailabilityMode: "off"
  # "new" for the first installation. "existing" lets members join the cluster that runs: set it before you add or
  # replace members.
  initialClusterState: new
  # Address on which members listen; "[::]" in clusters with IPv6 only.
  listenAddress: 0.0.0.0
  # Further flags of kvd, such as --quota-backend-bytes=8589934592. They override those of the chart.
  # Kubernetes replaces $(POD_NAME) and other variables in them; write $$ for a dollar sign.
  flags: []

# The gateways of the modes "path" and "subdomain".
gateway:
  replicaCount: 2
  # For "subdomain": the name and the port at which clients outside of the cluster reach the service. Member kvd-0 is then
  # kvd-0.DOMAIN. Needs tls.clients.
  domain: ""
  port: 2379
  # For "path" with tls.clients: secret with tls.crt, tls.key and ca.crt. The certificate needs the common name
  # kvd-gateway and the service's names, and is used as a server and as a client. With an issuer, cert-manager writes it.
  secretName: ""
  resources:
    requests:
      cpu: 50m
      memory: 32Mi

persistence:
  size: 10Gi
  # By default the cluster's default class.
  storageClassName: ""
  # Retain or Delete the volumes when the release is removed, and when there are fewer members.
  whenDeleted: Retain
  whenScaled: Retain

# How clients connect.
service:
  # ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  # Port on each node; by default Kubernetes chooses one.
  nodePort: null
  # "Local" keeps the clients' addresses and saves a hop, but only nodes with a member answer.
  externalTrafficPolicy: Cluster
  annotations: {}
  loadBalancerClass: ""
  # Networks that may use the load balancer, such as 10.0.0.0/8.
  loadBalancerSourceRanges: []

# Encryption of the ports for clients and for members. A port is encrypted if it has secrets or an issuer.
tls:
  clients:
    # Each member has a secret with tls.crt, tls.key and ca.crt: PREFIX-0, PREFIX-1 and so on. With an issuer, cert-manager
    # writes them, by default as NAME-clients-tls-0 and so on.
    secretPrefix: ""
    # One such secret for all members, in place of secretPrefix.
    secretName: ""
    # Issuer of cert-manager: {name: NAME, kind: Issuer or ClusterIssuer}.
    issuer: {}
    # Further names in the issued certificate, such as that of a load balancer.
    names: []
    # Only clients with a certificate signed by ca.crt can connect.
    requireCertificates: true
  # Use another authority than that of the clients: whoever has a member's certificate can change all data.
  peers:
    secretPrefix: ""
    secretName: ""
    issuer: {}

networkPolicy:
  # Only the members, and the sources listed here, can connect.
  enabled: false
  # Sources of clients: {podSelector, namespaceSelector} or {ipBlock}, as in a NetworkPolicy.
  clients: []
  # Sources of programs that read the metrics.
  metrics: []

metrics:
  # Annotations prometheus.io/… on the pods.
  annotations: true
  # For the Prometheus operator.
  serviceMonitor:
    enabled: false
    # Labels by which your Prometheus finds it.
    labels: {}
    interval: 30s

# Backups by schedule, which the leader writes.
backup:
  # s3://BUCKET/FOLDER, or file:///backup/FOLDER with a volumeClaim.
  to: ""
  # Pause between two snapshots, and how far back each moment can be restored; by default 1h and 168h.
  every: ""
  keep: ""
  # Secret whose keys become environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT.
  credentialsSecret: ""
  # Secret with the file backup.key, which encrypts the backups.
  keySecret: ""
  # Volume that all members share (ReadWriteMany), mounted at /backup.
  volumeClaim: ""

# Founds the cluster from a backup, on empty volumes. It uses the secrets and the volume of `backup`.
restore:
  # A location as in backup.to, or a snapshot file in /backup/.
  from: ""
  # A revision or a time in UTC, as text; by default the newest state.
  at: ""
  # The history, if the location has several.
  history: ""

# Objects for MetalLB, which gives the service an address of your own network. Needs the type LoadBalancer.
metallb:
  # Addresses or ranges, such as 10.0.50.20/32. Without any, no objects are created.
  addresses: []
  # Namespace of MetalLB.
  namespace: metallb-system
  # How the address is announced: "l2" (ARP and NDP) or "bgp".
  mode: l2
  # Routers for "bgp", each as in the specification of a BGPPeer: {myASN: 64512, peerASN: 64513, peerAddress: 10.0.0.1}.
  # Without any, those that MetalLB knows already are used.
  bgpPeers: []
