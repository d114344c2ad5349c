# Number of nodes: 1, 3 or 5. A cluster of three survives the loss of one, of five the loss of
# two. README.md says how to change it.
replicas: 3
# Set it once the cluster is initialized, and before you raise "replicas": a new pod then asks to be
# let in.
join: false

image:
  repository: ghcr.io/leasenode/leasenode
  # Empty: the version of the program that this chart is for.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Name of all objects. Empty: the name of the release, with "leasenode" if it has not got it.
fullnameOverride: ""

# DNS domain of the Kubernetes cluster. The addresses of the nodes end in it.
clusterDomain: cluster.local

# Maximum number of keys when the cluster is initialized. Later: leasenode settings set max-keys=N.
maxKeys: 10000000

# More flags of "leasenode serve", as in docs/reference/cli.md: ["--log-store=wal"].
extraArgs: []

storage:
  # A million keys with full histories take 10 GB.
  size: 10Gi
  # Empty: the default class. It should have fsyncs of a few milliseconds.
  className: ""

# There is no CPU limit on purpose. A process that has used up its quota is stopped for the rest
# of the period, and a leader that is stopped for 0.3 s can lose leadership. A request
# guarantees a share without stopping anybody.
#
# The memory limit covers the state, some 200 MiB for watchers and the log, and up to 1 GiB of
# calls in progress (--calls-mib). A million keys that are held need some 800 MiB more.
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi

# "required": never two nodes of the cluster on one machine. "preferred": if there are machines
# enough. Take the latter only to try it on a small cluster: two nodes that fail together stop a
# cluster of three.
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
  # false: you create the secrets that README.md lists.
  certManager: true
  # The issuer for the client port ({name: my-ca, kind: Issuer}). Anyone who can use it can choose
  # any identity. Empty: a CA for this release. Peers always have their own CA.
  issuerRef: {}
  # Only while turning TLS on in a running cluster: accept peers without TLS, and apply no policy.
  migrating: false

# The policy of docs/operations/permissions.md. The chart adds rules for its admin, backup and metrics identities.
policy: {}

# Accept service-account tokens, with keys from the API server. If your issuer is hosted elsewhere
# (EKS, GKE, AKS), list it in policy.issuers instead.
serviceAccountLogin:
  enabled: false
  # See: kubectl get --raw /.well-known/openid-configuration
  issuer: https://kubernetes.default.svc.cluster.local
  audience: leasenode

# The policy admits only nodes of the cluster to the port between nodes. "clients" and "metrics" are
# lists of NetworkPolicyPeer that bound who reaches the other two ports; empty: everybody.
networkPolicy:
  enabled: true
  clients: []
  metrics: []

# Backups: README.md says how to save and restore them.
backup:
  # Saves one on a schedule into a volume claim, which stays when the chart is removed.
  enabled: false
  schedule: 17 2 * * *
  keep: 14
  storage:
    size: 1Gi
    className: ""
  # Empty: a claim that the chart makes.
  claimName: ""
  # Name of a backup in that claim, to be restored into a new cluster, and more flags for that:
  # ["--hold-off=24h"].
  restore: ""
  restoreArgs: []

# For the Prometheus operator. The labels are those by which your Prometheus selects monitors.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s

# The alerts of docs/operations/alerts.md, which need the labels that the monitor sets.
prometheusRule:
  enabled: false
  labels: {}
