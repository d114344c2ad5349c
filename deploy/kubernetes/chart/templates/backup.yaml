{{- if and .Values.backup.enabled (not .Values.backup.claimName) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "leasenode.backupClaim" . }}
  # Not the labels of the data volumes, which a restore deletes.
  labels:
    app.kubernetes.io/name: leasenode-backup
    app.kubernetes.io/instance: {{ .Release.Name }}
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
        {{- $args := list "backup" "save" "/backups" (printf "--keep=%d" (int .Values.backup.keep)) }}
        {{- include "leasenode.jobPod" (dict "root" . "name" "backup" "identity" "backup" "args" $args "backups" true "restartPolicy" "OnFailure") | nindent 8 }}
{{- end }}
