# A service whose tenants each have one owner and a SQLite database. See ../README.md#deploy-a-service.
apiVersion: apps/v1
kind: Deployment
metadata: {name: tenants}
spec:
  replicas: 3
  selector:
    matchLabels: {app: tenants}
  template:
    metadata:
      labels: {app: tenants}
    spec:
      terminationGracePeriodSeconds: 60 # for the handover of the keys
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: tenants
          image: leasenode-demo
          imagePullPolicy: IfNotPresent
          # As the application's parent, the proxy can release the keys as soon as it exits.
          command:
            - /leasenode
            - proxy
            - --listen=:8080
            - --metrics-addr=:8081
            - --service=orders
            - --key=/tenants/{key}/
            - --sqlite=$(STORE)
            - --endpoints=leasenode.default.svc:7201
            - --tls-ca=/etc/leasenode/ca.crt
            - --token-file=/etc/leasenode/token
            - --
            - /demo # your application, which listens on 127.0.0.1:$PORT
          envFrom:
            - secretRef: {name: tenants-store} # STORE, and the AWS SDK's variables
          readinessProbe:
            httpGet: {path: /readyz, port: 8081}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: leasenode, mountPath: /etc/leasenode}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # For the local copies of the databases. Every acknowledged write is also in the store.
        - name: tmp
          emptyDir: {}
        - name: leasenode
          projected:
            sources:
              - serviceAccountToken: {path: token, audience: leasenode}
              - configMap: {name: leasenode-ca}
---
apiVersion: v1
kind: Service
metadata: {name: tenants}
spec:
  selector: {app: tenants}
  ports:
    - {name: http, port: 80, targetPort: 8080}
