# A cluster of three nodes WITHOUT AUTHENTICATION, as the Helm chart beside it makes it. "make manifests" writes this
# file: change the chart instead.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.1.0"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: leasenode
      app.kubernetes.io/instance: leasenode
  policyTypes:
    - Ingress
  ingress:
    # Whoever reaches this port can take part in the cluster.
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: leasenode
              app.kubernetes.io/instance: leasenode
    - ports:
        - port: api
    # Metrics and profiles; the probes of the kubelet are always admitted.
    - ports:
        - port: http
---
# Machines are drained one node of the cluster at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.1.0"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: leasenode
      app.kubernetes.io/instance: leasenode
---
# Names the pods, for each other and for clients that follow the leader.
apiVersion: v1
kind: Service
metadata:
  name: leasenode-peers
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # Nodes have to find each other before any can be ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
  ports:
    - name: peer
      port: 7101
      targetPort: peer
    - name: api
      port: 7201
      targetPort: api
    - name: http
      port: 7301
      targetPort: http
---
# Where clients begin: any node that is ready. Its answers name the leader.
apiVersion: v1
kind: Service
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.1.0"
spec:
  selector:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
  ports:
    - name: api
      port: 7201
      targetPort: api
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.1.0"
spec:
  replicas: 3
  serviceName: leasenode-peers
  # "leasenode init" needs all nodes running, and none becomes ready before it.
  podManagementPolicy: Parallel
  # One pod at a time, and the next when the one before has caught up (/readyz).
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: leasenode
      app.kubernetes.io/instance: leasenode
  template:
    metadata:
      labels:
        app.kubernetes.io/name: leasenode
        app.kubernetes.io/instance: leasenode
        app.kubernetes.io/version: "0.1.0"
    spec:
      # It needs no Kubernetes permissions, and takes LEASENODE_ variables for its own flags.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # At SIGTERM a leader transfers leadership before it stops, so there is no preStop hook.
      # The node stops within seconds.
      terminationGracePeriodSeconds: 30
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: leasenode
                  app.kubernetes.io/instance: leasenode
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: leasenode
              app.kubernetes.io/instance: leasenode
      containers:
        - name: leasenode
          image: ghcr.io/leasenode/leasenode:0.1.0
          imagePullPolicy: IfNotPresent
          args:
            - serve
            - --id=$(POD_NAME)
            - --data-dir=/var/lib/leasenode
            # The names are those by which others reach this pod, whatever its address is. It
            # listens on all addresses, as its own name may not be known yet.
            - --peer-addr=$(POD_NAME).leasenode-peers.$(POD_NAMESPACE).svc.cluster.local:7101
            - --peer-listen=:7101
            - --api-addr=$(POD_NAME).leasenode-peers.$(POD_NAMESPACE).svc.cluster.local:7201
            - --api-listen=:7201
            - --http-addr=:7301
            - --cluster=leasenode-0=leasenode-0.leasenode-peers.$(POD_NAMESPACE).svc.cluster.local:7101,leasenode-1=leasenode-1.leasenode-peers.$(POD_NAMESPACE).svc.cluster.local:7101,leasenode-2=leasenode-2.leasenode-peers.$(POD_NAMESPACE).svc.cluster.local:7101
            - --max-keys=10000000
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LEASENODE_ALLOWED_HOSTS
              value: leasenode,leasenode.$(POD_NAMESPACE),leasenode.$(POD_NAMESPACE).svc,leasenode.$(POD_NAMESPACE).svc.cluster.local
          ports:
            - name: peer
              containerPort: 7101
            - name: api
              containerPort: 7201
            - name: http
              containerPort: 7301
          # A node whose disk is full waits for space before it answers.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            failureThreshold: 900
          # Whether the process answers. It must not depend on the other nodes: to restart the
          # nodes that are left helps no cluster that has lost its majority.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Whether the node is in contact with a leader, has disk space and keeps up. Three
          # failures take 6 s, so an election does not take all pods out of the service.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 3
            timeoutSeconds: 2
            failureThreshold: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          volumeMounts:
            - name: data
              mountPath: /var/lib/leasenode
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: leasenode
          app.kubernetes.io/instance: leasenode
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 10Gi
