{{/* Fields of every pod. Service links would collide with the LEASENODE_ variables. */}}
{{- define "leasenode.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with $value }}
{{ $field }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Fields of every container, ending with env. "identity" names the client certificate's volume. */}}
{{- define "leasenode.container" -}}
image: {{ .root.Values.image.repository }}:{{ default .root.Chart.AppVersion .root.Values.image.tag }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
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
    value: {{ include "leasenode.endpoints" .root }}
  {{- if .root.Values.tls.enabled }}
  - name: LEASENODE_TLS_CERT
    value: /etc/leasenode/{{ .identity }}/tls.crt
  - name: LEASENODE_TLS_KEY
    value: /etc/leasenode/{{ .identity }}/tls.key
  - name: LEASENODE_TLS_CA
    value: /etc/leasenode/{{ .identity }}/ca.crt
  {{- end }}
{{- end -}}

{{/*
A Job's pod, which runs "args" as "identity". Its "name" keeps the Services from selecting it.
"backups" mounts the backup claim, and "account" the credentials of that service account.
*/}}
{{- define "leasenode.jobPod" -}}
{{- $tls := .root.Values.tls.enabled -}}
metadata:
  labels:
    app.kubernetes.io/name: leasenode-{{ .name }}
    app.kubernetes.io/instance: {{ .root.Release.Name }}
spec:
  restartPolicy: {{ default "Never" .restartPolicy }}
  {{- with .account }}
  serviceAccountName: {{ . }}
  {{- end }}
  {{- include "leasenode.pod" .root | nindent 2 }}
  containers:
    - name: {{ .name }}
      args:
        {{- toYaml .args | nindent 8 }}
      {{- include "leasenode.container" . | nindent 6 }}
      resources:
        {{- toYaml .root.Values.helperResources | nindent 8 }}
      volumeMounts:
        {{- if .backups }}
        - name: backups
          mountPath: /backups
        {{- end }}
        {{- if $tls }}
        - name: {{ .identity }}
          mountPath: /etc/leasenode/{{ .identity }}
          readOnly: true
        {{- end }}
        {{- if .account }}
        - name: kubernetes
          mountPath: /etc/leasenode/kubernetes
          readOnly: true
        {{- end }}
  volumes:
    {{- if .backups }}
    - name: backups
      persistentVolumeClaim:
        claimName: {{ include "leasenode.backupClaim" .root }}
    {{- end }}
    {{- if $tls }}
    - name: {{ .identity }}
      secret:
        secretName: {{ include "leasenode.name" .root }}-{{ .identity }}-tls
        defaultMode: 0440
    {{- end }}
    {{- if .account }}
    - name: kubernetes
      projected:
        sources:
          - serviceAccountToken:
              path: token
          - configMap:
              name: kube-root-ca.crt
    {{- end }}
{{- end -}}
