# /etc/leasenode/policy.yaml. Add a rule for each service: see docs/operations/permissions.md.
rules:
  - identities: [admin]
    permissions: [read, hold, forget, evict, admin]
    keys: ["*"]
  - identities: [backup]
    permissions: [admin]
  - identities: [prometheus]
    permissions: [metrics]
