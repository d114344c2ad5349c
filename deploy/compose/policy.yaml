# The policy that tls.yaml mounts: see docs/operations/permissions.md.
rules:
  - identities: [replica]
    permissions: [hold, read]
    keys: ["demo/*", "replicas/demo/*"]
  - identities: [admin]
    permissions: [read, hold, forget, evict, admin]
    keys: ["*"]
