{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "leasenode.name" . }}
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "leasenode.selector" . | nindent 6 }}
  policyTypes:
    - Ingress
  ingress:
    # Without TLS, anyone who can reach the peer port can impersonate a member.
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              {{- include "leasenode.selector" . | nindent 14 }}
    - ports:
        - port: api
      {{- with .Values.networkPolicy.clients }}
      from:
        {{- toYaml . | nindent 8 }}
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: {{ $.Release.Name }}
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [leasenode, leasenode-backup, leasenode-setup]
      {{- end }}
    # Metrics and profiling. Kubelet probes are always allowed.
    - ports:
        - port: http
      {{- with .Values.networkPolicy.metrics }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
