# A cluster of three nodes WITHOUT AUTHENTICATION.
# Generated from the Helm chart by "make manifests". Do not edit.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: leasenode
      app.kubernetes.io/instance: leasenode
  policyTypes:
    - Ingress
  ingress:
    # Without TLS, anyone who can reach the peer port can impersonate a member.
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: leasenode
              app.kubernetes.io/instance: leasenode
    - ports:
        - port: api
    # Metrics and profiling. Kubelet probes are always allowed.
    - ports:
        - port: http
---
# Evict at most one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: leasenode
      app.kubernetes.io/instance: leasenode
---
# The address of a member. That of its pod changes at each restart, and DNS caches would lag behind.
apiVersion: v1
kind: Service
metadata:
  name: leasenode-0
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
    app.kubernetes.io/component: member
spec:
  # Peers must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: leasenode-0
  ports:
    - {name: peer, port: 7101}
    - {name: api, port: 7201}
    - {name: http, port: 7301}
---
# The address of a member. That of its pod changes at each restart, and DNS caches would lag behind.
apiVersion: v1
kind: Service
metadata:
  name: leasenode-1
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
    app.kubernetes.io/component: member
spec:
  # Peers must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: leasenode-1
  ports:
    - {name: peer, port: 7101}
    - {name: api, port: 7201}
    - {name: http, port: 7301}
---
# The address of a member. That of its pod changes at each restart, and DNS caches would lag behind.
apiVersion: v1
kind: Service
metadata:
  name: leasenode-2
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
    app.kubernetes.io/component: member
spec:
  # Peers must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: leasenode-2
  ports:
    - {name: peer, port: 7101}
    - {name: api, port: 7201}
    - {name: http, port: 7301}
---
# The address of a member. That of its pod changes at each restart, and DNS caches would lag behind.
apiVersion: v1
kind: Service
metadata:
  name: leasenode-3
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
    app.kubernetes.io/component: member
spec:
  # Peers must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: leasenode-3
  ports:
    - {name: peer, port: 7101}
    - {name: api, port: 7201}
    - {name: http, port: 7301}
---
# The address of a member. That of its pod changes at each restart, and DNS caches would lag behind.
apiVersion: v1
kind: Service
metadata:
  name: leasenode-4
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
    app.kubernetes.io/component: member
spec:
  # Peers must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: leasenode-4
  ports:
    - {name: peer, port: 7101}
    - {name: api, port: 7201}
    - {name: http, port: 7301}
---
# The client entry point: any ready node. Responses identify the leader.
apiVersion: v1
kind: Service
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
spec:
  selector:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
  ports:
    - name: api
      port: 7201
      targetPort: api
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: leasenode-setup
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: leasenode-setup
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [leasenode-cluster]
    verbs: [get, create, patch]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [leasenode]
    verbs: [get]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      - data-leasenode-3
      - data-leasenode-4
    verbs: [delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: leasenode-setup
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: leasenode-setup
subjects:
  - kind: ServiceAccount
    name: leasenode-setup
---
# Not a hook: those run before the pods exist or after they are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: leasenode-setup-ed4b440f
  labels:
    app.kubernetes.io/name: leasenode-setup
    app.kubernetes.io/instance: leasenode
spec:
  # The command retries by itself, and exits with code 2 if that cannot help.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes:
          operator: In
          values: [2]
  template:
    metadata:
      labels:
        app.kubernetes.io/name: leasenode-setup
        app.kubernetes.io/instance: leasenode
    spec:
      restartPolicy: Never
      serviceAccountName: leasenode-setup
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: setup
          args:
            - kubernetes
            - setup
            - leasenode
            - --namespace=$(POD_NAMESPACE)
            - --credentials=/etc/leasenode/kubernetes
            - --job=leasenode-setup-ed4b440f
            - --replicas=3
            - --epoch-floor=0
          image: leasenode:0.2.0-dev
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LEASENODE_ENDPOINTS
              value: leasenode-0.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-1.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-2.$(POD_NAMESPACE).svc.cluster.local:7201
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 32Mi
          volumeMounts:
            - name: kubernetes
              mountPath: /etc/leasenode/kubernetes
              readOnly: true
      volumes:
        - name: kubernetes
          projected:
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: leasenode
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
  annotations:
    # Only this Job may act. A failed upgrade can leave another one running.
    leasenode/setup-job: leasenode-setup-ed4b440f
spec:
  replicas: 3
  serviceName: leasenode
  # Initialization needs three nodes running, and none becomes ready before it.
  podManagementPolicy: Parallel
  # Update one pod at a time, after the previous one has caught up (/readyz).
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
        app.kubernetes.io/version: "0.2.0-dev"
      annotations:
        kubectl.kubernetes.io/default-container: leasenode
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      # Resolve the members' names without the search domains, some of which need external DNS.
      dnsConfig:
        options:
          - {name: ndots, value: "3"}
      # No preStop hook is needed: on SIGTERM, a leader transfers leadership and exits in seconds.
      terminationGracePeriodSeconds: 30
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
          args:
            - serve
            - --id=$(POD_NAME)
            - --data-dir=/var/lib/leasenode
            # Advertise the pod's own Service.
            - --peer-addr=$(POD_NAME).$(POD_NAMESPACE).svc.cluster.local:7101
            - --peer-listen=:7101
            - --api-addr=$(POD_NAME).$(POD_NAMESPACE).svc.cluster.local:7201
            - --api-listen=:7201
            - --metrics-addr=:7301
            - --cluster=leasenode-0=leasenode-0.$(POD_NAMESPACE).svc.cluster.local:7101,leasenode-1=leasenode-1.$(POD_NAMESPACE).svc.cluster.local:7101,leasenode-2=leasenode-2.$(POD_NAMESPACE).svc.cluster.local:7101
            - --max-keys=2000000
            - --log-format=json
          image: leasenode:0.2.0-dev
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LEASENODE_ENDPOINTS
              value: leasenode-0.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-1.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-2.$(POD_NAMESPACE).svc.cluster.local:7201
            - name: LEASENODE_ALLOW_UNAUTHENTICATED
              value: "true"
            - name: LEASENODE_ALLOWED_HOSTS
              value: leasenode,leasenode.$(POD_NAMESPACE),leasenode.$(POD_NAMESPACE).svc,leasenode.$(POD_NAMESPACE).svc.cluster.local
          ports:
            - name: peer
              containerPort: 7101
            - name: api
              containerPort: 7201
            - name: http
              containerPort: 7301
          # A node with a full disk waits for free space before it responds.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            failureThreshold: 900
          # Liveness must not depend on peers: restarting the survivors cannot restore a quorum.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means a voter that is in contact with a leader, caught up and not out of disk space.
          # Three failures take 6 s, so an election does not remove all pods from the Service.
          readinessProbe:
            httpGet:
              path: /readyz?voter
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
          volumeMounts:
            - name: data
              mountPath: /var/lib/leasenode
        # Makes the node a voter if its volume is empty and the other nodes have a quorum.
        - name: join
          args:
            - kubernetes
            - join
            - $(POD_NAME)
          image: leasenode:0.2.0-dev
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LEASENODE_ENDPOINTS
              value: leasenode-0.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-1.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-2.$(POD_NAMESPACE).svc.cluster.local:7201
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 32Mi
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
