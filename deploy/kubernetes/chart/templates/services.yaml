# Provides pod DNS names for peers and for clients that follow the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "leasenode.name" . }}-peers
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # Peers must resolve each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "leasenode.selector" . | nindent 4 }}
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
# The client entry point: any ready node. Responses identify the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "leasenode.name" . }}
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "leasenode.selector" . | nindent 4 }}
  ports:
    - name: api
      port: 7201
      targetPort: api
