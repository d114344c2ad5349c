# TLS and a policy for compose.yaml, with separate CAs for clients and peers. See README.md.
# All containers share one certificate volume. In production, give each only its own key.

x-certificates: &certificates ["certs:/certs:ro"]
x-node-files: &node-files ["certs:/certs:ro", "./policy.yaml:/etc/leasenode/policy.yaml:ro"]

x-client: &client
  volumes: *certificates
  environment: {LEASENODE_TLS_CERT: /certs/replica.pem, LEASENODE_TLS_KEY: /certs/replica-key.pem, LEASENODE_TLS_CA: /certs/ca.pem}

x-admin: &admin
  volumes: *certificates
  environment: {LEASENODE_TLS_CERT: /certs/admin.pem, LEASENODE_TLS_KEY: /certs/admin-key.pem, LEASENODE_TLS_CA: /certs/ca.pem}

x-authorities: &authorities
  LEASENODE_TLS_CA: /certs/ca.pem
  LEASENODE_PEER_TLS_CA: /certs/peer/ca.pem
  LEASENODE_POLICY: /etc/leasenode/policy.yaml
  LEASENODE_ALLOW_UNAUTHENTICATED: "false"

services:
  n1:
    volumes: *node-files
    environment: {<<: *authorities, LEASENODE_TLS_CERT: /certs/n1.pem, LEASENODE_TLS_KEY: /certs/n1-key.pem, LEASENODE_PEER_TLS_CERT: /certs/peer/n1.pem, LEASENODE_PEER_TLS_KEY: /certs/peer/n1-key.pem}
  n2:
    volumes: *node-files
    environment: {<<: *authorities, LEASENODE_TLS_CERT: /certs/n2.pem, LEASENODE_TLS_KEY: /certs/n2-key.pem, LEASENODE_PEER_TLS_CERT: /certs/peer/n2.pem, LEASENODE_PEER_TLS_KEY: /certs/peer/n2-key.pem}
  n3:
    volumes: *node-files
    environment: {<<: *authorities, LEASENODE_TLS_CERT: /certs/n3.pem, LEASENODE_TLS_KEY: /certs/n3-key.pem, LEASENODE_PEER_TLS_CERT: /certs/peer/n3.pem, LEASENODE_PEER_TLS_KEY: /certs/peer/n3-key.pem}

  replica-1: *client
  replica-2: *client
  replica-3: *client
  init: *admin
  cli: *admin

  # docker compose run --rm certs init
  certs:
    image: leasenode
    network_mode: none
    profiles: [cli]
    entrypoint: [/leasenode, cert, --dir, /var/lib/leasenode]
    # A new volume inherits the owner of this directory, the user that all containers run as.
    volumes: ["certs:/var/lib/leasenode"]

volumes: {certs: {}}
