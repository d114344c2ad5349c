{{/* The name of all objects. Pods, and so nodes, add a number; labels have 63 characters. */}}
{{- define "leasenode.name" -}}
{{- $name := ternary .Release.Name (printf "%s-leasenode" .Release.Name) (contains "leasenode" .Release.Name) -}}
{{- default $name .Values.fullnameOverride | replace "." "-" | trunc 45 | trimSuffix "-" -}}
{{- end -}}

{{/* By these the pods are selected. They cannot be changed. */}}
{{- define "leasenode.selector" -}}
app.kubernetes.io/name: leasenode
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* Pods that save or restore a backup are no nodes: the labels above would bring clients to them. */}}
{{- define "leasenode.backupSelector" -}}
app.kubernetes.io/name: leasenode-backup
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "leasenode.labels" -}}
{{ include "leasenode.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end -}}

{{/* The domain of the pods' names. The kubelet puts the namespace in. */}}
{{- define "leasenode.domain" -}}
{{ include "leasenode.name" . }}-peers.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* How a pod comes to its cluster: --cluster waits for init, and --join asks to be let into one. */}}
{{- define "leasenode.members" -}}
{{- $name := include "leasenode.name" . -}}
{{- $domain := include "leasenode.domain" . -}}
{{- $join := .Values.join -}}
{{- if $join }}--join={{ else }}--cluster={{ end -}}
{{- range $i := until (int .Values.replicas) -}}
{{- if $i }},{{ end }}{{ if not $join }}{{ $name }}-{{ $i }}={{ end }}{{ $name }}-{{ $i }}.{{ $domain }}:7101
{{- end -}}
{{- end -}}
