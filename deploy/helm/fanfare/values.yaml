# Number of nodes: 3 for a cluster, or 1 for evaluation. You cannot change it after installation.
replicaCount: 3

image:
  repository: fanfare
  # Defaults to the chart's appVersion.
  tag: ""
  # Image digest, such as sha256:... If set, it overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Node settings, as described in deploy/config.example.toml. For example:
#   config:
#     storage: {retention: 8h}
#     delivery: {allow_cidrs: [10.20.0.0/16]}
# The chart sets the addresses and certificates in the `cluster` and `listen` sections for you.
config: {}
# Additional environment variables. Use these for settings that come from a Secret, such as FANFARE_SINKS__PROXY__URL.
extraEnv: []

peers:
  tls:
    # TLS between nodes: strict, permissive or off. To switch between off and strict, upgrade to permissive first.
    mode: strict
    # Secret with tls.crt, tls.key and ca.crt. The certificate must be valid for the host name of every node:
    # RELEASE-0.RELEASE-peers, RELEASE-1.RELEASE-peers and RELEASE-2.RELEASE-peers. Do not use the CA for anything else.
    # `fanfare cluster certs` generates suitable files.
    existingSecret: ""

clients:
  tls:
    # Secret with tls.crt and tls.key. The certificate must be valid for the host names that clients use.
    existingSecret: ""
  # Allows clients to connect without TLS. API keys then cross the Kubernetes network unencrypted.
  allowPlaintext: false

service:
  type: ClusterIP
  port: 7070
  annotations: {}

persistence:
  # Volume size per node. Note that config.storage.retention_bytes applies to each partition (12 by default).
  size: 100Gi
  # Defaults to the Kubernetes cluster's default storage class.
  storageClass: ""
  # Secret whose `keys` entry holds the encryption keys. See node.encryption_keys_file in deploy/config.example.toml.
  encryptionKeysSecret: ""

resources: {}
# Must be at least 30 seconds longer than config.delivery.drain_timeout.
terminationGracePeriodSeconds: 60

# Whether Fanfare nodes must run on separate machines: required, preferred or none.
podAntiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Service account whose AWS role Kinesis sinks use. No Kubernetes API token is mounted in the pods.
serviceAccountName: ""

networkPolicy:
  enabled: true
  # Pods and networks that may use the public API, as a NetworkPolicy `from` list. [] allows all.
  clients: []
  # Pods and networks that may read metrics, as a NetworkPolicy `from` list. [] allows all.
  monitoring: []
  # Egress rules for sinks. DNS and peer traffic are always allowed. The rule {} allows all destinations.
  sinks:
    - {}

metrics:
  serviceMonitor:
    # Requires the Prometheus Operator.
    enabled: false
    interval: 30s
    labels: {}
