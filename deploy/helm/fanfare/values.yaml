# Nodes of the cluster: 3, or 1 to try things out. It stays as it is installed.
replicaCount: 3

image:
  repository: fanfare
  tag: ""                   # the chart's appVersion
  digest: ""                # such as sha256:..., in place of the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Settings of the nodes, named as in deploy/config.example.toml:
#   config:
#     storage: {retention: 8h}
#     delivery: {allow_cidrs: [10.20.0.0/16]}
# Of cluster and listen, the chart sets the addresses and certificates.
config: {}
# Further variables of the container, for what comes from a secret, such as FANFARE_SINKS__PROXY__URL.
extraEnv: []

peers:
  tls:
    mode: strict            # strict, permissive or off. permissive is the way from one to the other, by two upgrades
    # Secret with tls.crt, tls.key and ca.crt. The certificate names the host of each node: RELEASE-0.RELEASE-peers, -1, -2.
    # Create the files with `fanfare cluster certs`. Do not use the CA for anything else.
    existingSecret: ""

clients:
  tls:
    existingSecret: ""      # with tls.crt and tls.key; the certificate names the hosts that clients use
  allowPlaintext: false     # without a certificate: API keys cross the cluster's network in clear

service:
  type: ClusterIP
  port: 7070
  annotations: {}

persistence:
  size: 100Gi               # of each node; compare config.storage.retention_bytes, which is for each of 12 partitions
  storageClass: ""          # the cluster's default
  encryptionKeysSecret: ""  # with `keys`, a file as node.encryption_keys_file in deploy/config.example.toml takes it

resources: {}
terminationGracePeriodSeconds: 60    # at least config.delivery.drain_timeout and 30 more

# Nodes of the broker on one machine: required (never), preferred (rather not), none.
podAntiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Service account whose AWS role Kinesis sinks use. The pods get no token of the Kubernetes API.
serviceAccountName: ""

networkPolicy:
  enabled: true
  # Pods and networks that may publish, read and control, as `from` of a NetworkPolicy. []: all.
  clients: []
  # Pods and networks that may read metrics, as `from`. []: all.
  monitoring: []
  # Rules of egress to sinks, besides DNS and the other nodes. {}: everywhere.
  sinks:
    - {}

metrics:
  serviceMonitor:
    enabled: false          # needs the Prometheus operator
    interval: 30s
    labels: {}
