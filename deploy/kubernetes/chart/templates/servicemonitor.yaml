{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "leasenode.name" . }}
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alerts rely on the labels job, cluster and instance.
  jobLabel: app.kubernetes.io/name
  # Select the members' Services, which include unready pods.
  selector:
    matchLabels:
      {{- include "leasenode.selector" . | nindent 6 }}
      app.kubernetes.io/component: member
  endpoints:
    - port: http
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "leasenode.name" . }}
        ca:
          secret:
            name: {{ include "leasenode.name" . }}-metrics-tls
            key: ca.crt
        cert:
          secret:
            name: {{ include "leasenode.name" . }}-metrics-tls
            key: tls.crt
        keySecret:
          name: {{ include "leasenode.name" . }}-metrics-tls
          key: tls.key
      {{- end }}
      relabelings:
        - targetLabel: cluster
          sourceLabels:
            - __meta_kubernetes_namespace
            - __meta_kubernetes_service_label_app_kubernetes_io_instance
          separator: /
        - targetLabel: instance
          sourceLabels:
            - __meta_kubernetes_pod_name
{{- end }}
