# Mount leasenode.json and leasenode-service.json into the directory given by options.path.
apiVersion: 1
providers:
  - name: leasenode
    type: file
    options:
      path: /var/lib/grafana/dashboards
