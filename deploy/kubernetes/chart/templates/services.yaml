{{- /* All five always exist, so that DNS has nothing to update when the cluster is scaled. */}}
{{- range $i := until 5 }}
{{- $pod := printf "%s-%d" (include "leasenode.name" $) $i -}}
# The address of a member. That of its pod changes at each restart, and DNS caches would lag behind.
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels:
    {{- include "leasenode.labels" $ | nindent 4 }}
    app.kubernetes.io/component: member
spec:
  # Peers must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: peer, port: 7101}
    - {name: api, port: 7201}
    - {name: http, port: 7301}
---
{{ end -}}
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
