{{/* Base name of all objects, truncated so that suffixes fit the 63-character label limit. */}}
{{- define "leasenode.name" -}}
{{- $name := ternary .Release.Name (printf "%s-leasenode" .Release.Name) (contains "leasenode" .Release.Name) -}}
{{- default $name .Values.fullnameOverride | replace "." "-" | trunc 45 | trimSuffix "-" -}}
{{- end -}}

{{/* Pod selector labels, which are immutable. */}}
{{- define "leasenode.selector" -}}
app.kubernetes.io/name: leasenode
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* Backup and restore pods have their own labels so that the Services do not select them. */}}
{{- define "leasenode.backupSelector" -}}
app.kubernetes.io/name: leasenode-backup
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "leasenode.labels" -}}
{{ include "leasenode.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end -}}

{{/* DNS domain of the pods. The kubelet expands the namespace. */}}
{{- define "leasenode.domain" -}}
{{ include "leasenode.name" . }}-peers.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* --cluster waits for init; --join waits to be added to an existing cluster. */}}
{{- define "leasenode.members" -}}
{{- $name := include "leasenode.name" . -}}
{{- $domain := include "leasenode.domain" . -}}
{{- $join := .Values.join -}}
{{- if $join }}--join={{ else }}--cluster={{ end -}}
{{- range $i := until (int .Values.replicas) -}}
{{- if $i }},{{ end }}{{ if not $join }}{{ $name }}-{{ $i }}={{ end }}{{ $name }}-{{ $i }}.{{ $domain }}:7101
{{- end -}}
{{- end -}}
