# Three nodes, and three replicas of a service behind "leasenode proxy". See README.md.
name: leasenode

x-node: &node
  image: leasenode
  pull_policy: never
  networks: [cluster]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # Checks readiness, because Compose waits for healthy containers and never restarts unhealthy
  # ones.
  healthcheck:
    test: [CMD, /leasenode, health, --ready, --timeout=5s]
    interval: 2s
    timeout: 6s
    start_period: 2m

x-node-environment: &node-environment
  LEASENODE_CLUSTER: n1=n1:7101,n2=n2:7101,n3=n3:7101
  LEASENODE_METRICS_ADDR: :7301
  LEASENODE_ALLOW_UNAUTHENTICATED: "true" # see the networks below, and tls.yaml

x-endpoints: &endpoints
  LEASENODE_ENDPOINTS: n1:7201,n2:7201,n3:7201

x-replica: &replica
  image: leasenode-demo
  pull_policy: never
  command: [proxy, "--listen=:8080", --service=demo, "--key=/tenants/{key}/", --sqlite=/store, --, /demo]
  volumes: [store:/store] # shared by the replicas; on several hosts, use S3
  tmpfs: ["/tmp:mode=1777"] # for the local copies of the databases
  stop_grace_period: 60s # for the handover of the keys
  environment: *endpoints
  networks: [cluster, outside]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  depends_on:
    init: {condition: service_completed_successfully}
    n1: {condition: service_healthy}
    n2: {condition: service_healthy}
    n3: {condition: service_healthy}

# Only n1 and replica-1 build the images, because concurrent builds of one tag can collide.
services:
  n1:
    <<: *node
    build: {context: ../.., dockerfile: deploy/image/Dockerfile}
    environment: {<<: *node-environment, LEASENODE_ID: n1, LEASENODE_PEER_ADDR: n1:7101, LEASENODE_API_ADDR: n1:7201}
    volumes: [n1:/var/lib/leasenode]
    # For the host, on a free port: docker compose port n1 7201
    networks: [cluster, outside]
    ports: ["127.0.0.1::7201"]
  n2:
    <<: *node
    environment: {<<: *node-environment, LEASENODE_ID: n2, LEASENODE_PEER_ADDR: n2:7101, LEASENODE_API_ADDR: n2:7201}
    volumes: [n2:/var/lib/leasenode]
  n3:
    <<: *node
    environment: {<<: *node-environment, LEASENODE_ID: n3, LEASENODE_PEER_ADDR: n3:7101, LEASENODE_API_ADDR: n3:7201}
    volumes: [n3:/var/lib/leasenode]

  # Creates the cluster if all three volumes are empty, and fails if only some are. Its epochs
  # start above the clock, and so above those of a cluster whose volumes were lost.
  init:
    image: leasenode
    pull_policy: never
    networks: [cluster]
    command: [init, --timeout=2m]
    environment: *endpoints
    healthcheck: {disable: true}
    depends_on: [n1, n2, n3]

  replica-1:
    <<: *replica
    build: {context: ../.., dockerfile: deploy/compose/demo/Dockerfile}
    hostname: replica-1
    ports: ["127.0.0.1:8081:8080"]
  replica-2: {<<: *replica, hostname: replica-2, ports: ["127.0.0.1:8082:8080"]}
  replica-3: {<<: *replica, hostname: replica-3, ports: ["127.0.0.1:8083:8080"]}

  # docker compose run --rm cli status
  cli:
    image: leasenode
    networks: [cluster]
    profiles: [cli]
    environment: *endpoints

  # docker compose --profile monitoring up --detach
  prometheus:
    image: prom/prometheus:v3.5.0
    networks: [cluster, outside]
    profiles: [monitoring]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ../prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/rules.yml:/etc/prometheus/rules.yml:ro
  grafana:
    image: grafana/grafana:12.2.1
    networks: [cluster, outside]
    profiles: [monitoring]
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/leasenode.json
    volumes:
      - ../grafana/provisioning:/etc/grafana/provisioning:ro
      - ../grafana/leasenode.json:/var/lib/grafana/dashboards/leasenode.json:ro
      - ../grafana/leasenode-service.json:/var/lib/grafana/dashboards/leasenode-service.json:ro

# The cluster network is internal because its ports are neither encrypted nor authenticated.
networks:
  cluster: {name: leasenode, internal: true}
  outside: {}

volumes: {n1: {}, n2: {}, n3: {}, store: {}}
