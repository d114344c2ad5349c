# Prometheus for one leasenode cluster. Each node serves its metrics at --metrics-addr.
#
# The rules rely on three labels:
#   job       leasenode
#   cluster   a name of your choice, the same for all nodes of a cluster
#   instance  the node's --id, so that an alert names the node as `leasenode status` does
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

# Without an Alertmanager, alerts are only shown at /alerts.
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: [alertmanager:9093]

scrape_configs:
  - job_name: leasenode
    # With --tls-cert, nodes serve metrics over HTTPS and require a client certificate:
    # leasenode cert client prometheus
    # scheme: https
    # tls_config:
    #   ca_file: ca.pem
    #   cert_file: prometheus.pem
    #   key_file: prometheus-key.pem
    # With a policy, you can use a token instead: leasenode cert token prometheus
    # authorization:
    #   credentials_file: prometheus.token
    # Without TLS, a target must be an IP address, the host of --api-addr, or in --allowed-hosts.
    static_configs:
      - targets: [n1:7301]
        labels: {cluster: main, instance: n1}
      - targets: [n2:7301]
        labels: {cluster: main, instance: n2}
      - targets: [n3:7301]
        labels: {cluster: main, instance: n3}

  # Add a job for each service, named after it, with the --metrics-addr of its proxies.
  # - job_name: orders
  #   static_configs:
  #     - targets: [web-1:8081, web-2:8081, web-3:8081]
