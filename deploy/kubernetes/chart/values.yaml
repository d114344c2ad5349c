# Number of nodes: 1, 3 or 5. Three tolerate one failure; five tolerate two. See README.md before
# you change this on a running cluster.
replicas: 3

image:
  # Where you have pushed the image; see README.md.
  repository: leasenode
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Base name of all objects. Defaults to the release name, with "-leasenode" appended unless it
# contains "leasenode".
fullnameOverride: ""

# DNS domain of the Kubernetes cluster, used in node addresses.
clusterDomain: cluster.local

# Maximum number of keys when the cluster is initialized. Later: leasenode settings set max-keys=N.
maxKeys: 2000000
# A new cluster starts all epochs above the time in microseconds, and above this number. Quote it,
# because Helm rounds large numbers. See docs/operations/deployment.md. Keep it set:
# backup.restoreEmpty checks it.
epochFloor: "0"

# Additional "leasenode serve" flags, such as ["--snapshot-mib=128"]. See docs/reference/cli.md.
extraArgs: []

storage:
  # A million keys take about 4 GB, or 15 GB with full histories; see docs/operations/sizing.md.
  size: 10Gi
  # Empty selects the default StorageClass. Its fsync latency should be a few milliseconds.
  className: ""

# Do not set a CPU limit: a leader that is throttled for 0.3 s can lose leadership.
#
# The memory limit covers the state, about 200 MiB for watches and the log, and up to 1 GiB of
# in-flight requests (--calls-mib). See docs/operations/sizing.md.
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi
# For the join containers and the Jobs.
helperResources:
  requests:
    cpu: 10m
    memory: 32Mi
  limits:
    memory: 512Mi

# "required" schedules each pod on a different host. Use "preferred" only for testing: losing a host
# with two of three nodes loses the quorum.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# Required to run without TLS. Anyone who reaches a node can then take every lease.
allowUnauthenticated: false

# TLS on all ports, and a policy.
tls:
  enabled: false
  # If false, create the Secrets listed in README.md yourself.
  certManager: true
  # The issuer for the client port ({name: my-ca, kind: Issuer}). Anyone who can use it can choose
  # any identity. Empty: a CA for this release. Peers always have their own CA.
  issuerRef: {}
  # Only while turning TLS on in a running cluster: accept peers without TLS, and apply no policy.
  migrating: false

# Access policy: see docs/operations/permissions.md. The chart adds rules for its admin, backup and
# metrics identities.
policy: {}

# Accept service-account tokens, with keys from the API server. If your issuer is hosted elsewhere
# (EKS, GKE, AKS), list it in policy.issuers instead.
serviceAccountLogin:
  enabled: false
  # See: kubectl get --raw /.well-known/openid-configuration
  issuer: https://kubernetes.default.svc.cluster.local
  audience: leasenode

# Restricts the peer port to leasenode pods. "clients" and "metrics" are NetworkPolicyPeer lists for
# the other two ports; an empty list allows all sources.
networkPolicy:
  enabled: true
  clients: []
  metrics: []

# See README.md for backup and restore procedures.
backup:
  # Save scheduled backups to a PersistentVolumeClaim, which is retained on uninstall.
  enabled: false
  schedule: 17 2 * * *
  keep: 14
  storage:
    size: 1Gi
    className: ""
  # An existing claim to use. If empty, the chart creates one.
  claimName: ""
  # A backup file in the claim to restore, once, into empty volumes.
  restore: ""
  # If there is no backup: the ID of the lost cluster. Requires --hold-off in restoreArgs.
  restoreEmpty: ""
  # Additional flags for either, such as ["--hold-off=24h"].
  restoreArgs: []

# Requires the Prometheus Operator. "labels" must match your serviceMonitorSelector.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s

# Alert rules: see docs/operations/alerts.md. They rely on labels set by the ServiceMonitor.
prometheusRule:
  enabled: false
  labels: {}
