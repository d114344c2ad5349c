# /etc/leasenode/policy.yaml. Add a rule for each service: see docs/access.md.
rules:
  - identities: [admin]
    rights: [read, hold, forget, evict, admin]
    keys: ["*"]
  - identities: [backup]
    rights: [admin]
  - identities: [prometheus]
    rights: [metrics]
