{{/* The spec of the setup Job named "job". */}}
{{- define "leasenode.setupSpec" -}}
{{- $values := .root.Values -}}
{{- $name := include "leasenode.name" .root -}}
{{- $args := list "kubernetes" "setup" $name "--namespace=$(POD_NAMESPACE)" "--credentials=/etc/leasenode/kubernetes" (printf "--job=%s" .job) (printf "--replicas=%d" (int $values.replicas)) -}}
{{- if and $values.backup.restore $values.backup.restoreEmpty -}}
{{- fail "set only one of backup.restore and backup.restoreEmpty" -}}
{{- else if contains "--no-holders-left" (join " " $values.backup.restoreArgs) -}}
{{- fail "backup.restoreArgs: --no-holders-left would also apply to later restores; run leasenode backup end-hold-off after this one" -}}
{{- else if $values.backup.restoreEmpty -}}
{{- $args = concat $args (list (printf "--restore-empty=%s" $values.backup.restoreEmpty)) $values.backup.restoreArgs -}}
{{- else if $values.backup.restore -}}
{{- $args = concat $args (list (printf "--restore=/backups/%s" $values.backup.restore)) $values.backup.restoreArgs -}}
{{- end -}}
{{- $args = append $args (printf "--epoch-floor=%v" (ternary $values.epochFloor (int64 $values.epochFloor) (kindIs "string" $values.epochFloor))) -}}
{{- /* Many storage classes bind a claim only when a pod uses it, and "helm --wait" waits for that. */ -}}
{{- $backups := or $values.backup.restore (and $values.backup.enabled (not $values.backup.claimName)) -}}
# The command retries by itself, and exits with code 2 if that cannot help.
podFailurePolicy:
  rules:
    - action: FailJob
      onExitCodes:
        operator: In
        values: [2]
template:
  {{- include "leasenode.jobPod" (dict "root" .root "name" "setup" "identity" "admin" "args" $args "backups" $backups "account" (printf "%s-setup" $name)) | nindent 2 }}
{{- end -}}

{{/* A Job is immutable and runs once, so each spec and each Helm revision needs a new name. */}}
{{- define "leasenode.setupName" -}}
{{ include "leasenode.name" . }}-setup-{{ include "leasenode.setupSpec" (dict "root" . "job" (toString .Release.Revision)) | sha256sum | trunc 8 }}
{{- end -}}

{{- $name := include "leasenode.name" . -}}
{{- $replicas := int .Values.replicas -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-setup
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-setup
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-cluster]
    verbs: [get, create, patch]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
  {{- with untilStep $replicas 5 1 }}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range . }}
      - data-{{ $name }}-{{ . }}
      {{- end }}
    verbs: [delete]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-setup
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-setup
subjects:
  - kind: ServiceAccount
    name: {{ $name }}-setup
---
# Not a hook: those run before the pods exist or after they are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "leasenode.setupName" . }}
  labels:
    app.kubernetes.io/name: leasenode-setup
    app.kubernetes.io/instance: {{ .Release.Name }}
spec:
  {{- include "leasenode.setupSpec" (dict "root" . "job" (include "leasenode.setupName" .)) | nindent 2 }}

{{- /*
Removing members before their pods stop preserves fault tolerance. Rendered manifests have no lookup,
and leave the removal to the setup Job.
*/}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- range untilStep $replicas $running 1 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-remove-{{ . }}
  labels:
    {{- include "leasenode.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # It must not outlive a failed upgrade.
  activeDeadlineSeconds: 240
  backoffLimit: 2
  template:
    {{- include "leasenode.jobPod" (dict "root" $ "name" "setup" "identity" "admin" "args" (list "member" "remove" (printf "%s-%d" $name .))) | nindent 4 }}
{{- end }}
