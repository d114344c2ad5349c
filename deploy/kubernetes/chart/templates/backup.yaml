{{- define "leasenode.backupClaim" -}}
{{ default (printf "%s-backups" (include "leasenode.name" .)) .Values.backup.claimName }}
{{- end -}}

{{/* A pod that runs a command of "leasenode backup" with the claim at /backups. */}}
{{- define "leasenode.backupPod" -}}
{{- $tls := .root.Values.tls.enabled -}}
metadata:
  labels:
    {{- include "leasenode.backupSelector" .root | nindent 4 }}
spec:
  restartPolicy: OnFailure
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    {{- toYaml .root.Values.podSecurityContext | nindent 4 }}
  {{- with .root.Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .root.Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .root.Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: backup
      image: {{ .root.Values.image.repository }}:{{ default .root.Chart.AppVersion .root.Values.image.tag }}
      imagePullPolicy: {{ .root.Values.image.pullPolicy }}
      args:
        - backup
        {{- toYaml .args | nindent 8 }}
        - --endpoints={{ include "leasenode.name" .root }}:7201
      {{- if $tls }}
      env:
        - name: LEASENODE_TLS_CERT
          value: /etc/leasenode/tls/tls.crt
        - name: LEASENODE_TLS_KEY
          value: /etc/leasenode/tls/tls.key
        - name: LEASENODE_TLS_CA
          value: /etc/leasenode/tls/ca.crt
      {{- end }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop:
            - ALL
      volumeMounts:
        - name: backups
          mountPath: /backups
        {{- if $tls }}
        - name: tls
          mountPath: /etc/leasenode/tls
          readOnly: true
        {{- end }}
  volumes:
    - name: backups
      persistentVolumeClaim:
        claimName: {{ include "leasenode.backupClaim" .root }}
    {{- if $tls }}
    - name: tls
      secret:
        secretName: {{ include "leasenode.name" .root }}-backup-tls
        defaultMode: 0440
    {{- end }}
{{- end -}}

{{- if and .Values.backup.enabled (not .Values.backup.claimName) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "leasenode.backupClaim" . }}
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes:
    - ReadWriteOnce
  {{- with .Values.backup.storage.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.backup.storage.size }}
{{- end }}
{{- if .Values.backup.enabled }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "leasenode.name" . }}-backup
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  # Each job logs the file name of its backup.
  successfulJobsHistoryLimit: {{ .Values.backup.keep }}
  jobTemplate:
    spec:
      template:
        {{- include "leasenode.backupPod" (dict "root" . "args" (list "save" "/backups" (printf "--keep=%d" (int .Values.backup.keep)))) | nindent 8 }}
{{- end }}
{{- with .Values.backup.restore }}
---
# Retries until the new cluster is initialized. The restore is idempotent.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "leasenode.name" $ }}-restore
  labels:
    {{- include "leasenode.labels" $ | nindent 4 }}
spec:
  backoffLimit: 20
  template:
    {{- include "leasenode.backupPod" (dict "root" $ "args" (concat (list "restore" (printf "/backups/%s" .) "--timeout=2m") $.Values.backup.restoreArgs)) | nindent 4 }}
{{- end }}
