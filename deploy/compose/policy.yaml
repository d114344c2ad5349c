# The policy that tls.yaml mounts: see docs/access.md.
rules:
  - identities: [replica]
    rights: [hold, read]
    keys: ["tenants/*", "replicas/*"]
  - identities: [admin]
    rights: [read, hold, forget, evict, admin]
    keys: ["*"]
