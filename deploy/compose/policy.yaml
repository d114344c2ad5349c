# The policy that tls.yaml mounts: see docs/operations/permissions.md.
rules:
  - identities: [replica]
    permissions: [hold, read]
    keys: ["tenants/*", "replicas/demo/*"]
  - identities: [admin]
    permissions: [read, hold, forget, evict, admin]
    keys: ["*"]
