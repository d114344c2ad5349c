# The policy that tls.yaml mounts: see docs/operations/permissions.md.
rules:
  - identities: [replica]
    permissions: [hold, read]
    keys: ["demo/*", "replicas/demo/*"]
  # With --sqlite, the first proxy records the store in the cluster.
  - identities: [replica]
    permissions: [forget]
    keys: ["demo/sqlite/*"]
  - identities: [admin]
    permissions: [read, hold, forget, evict, admin]
    keys: ["*"]
