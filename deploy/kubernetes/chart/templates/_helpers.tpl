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

{{- define "leasenode.labels" -}}
{{ include "leasenode.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end -}}

{{/* DNS domain of the pods' Services. The kubelet expands the namespace. */}}
{{- define "leasenode.domain" -}}
$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/*
The initial members: at most three pods, so that scaling does not change the pod template. Every
quorum of five includes one of them.
*/}}
{{- define "leasenode.members" -}}
{{- range $i := until (int (min 3 .Values.replicas)) -}}
{{- $pod := printf "%s-%d" (include "leasenode.name" $) $i -}}
{{- if $i }},{{ end }}{{ $pod }}={{ $pod }}.{{ include "leasenode.domain" $ }}:7101
{{- end -}}
{{- end -}}

{{/* Client addresses of the initial members. Unlike the main Service, they reach unready pods. */}}
{{- define "leasenode.endpoints" -}}
{{- range $i := until (int (min 3 .Values.replicas)) -}}
{{- if $i }},{{ end }}{{ include "leasenode.name" $ }}-{{ $i }}.{{ include "leasenode.domain" $ }}:7201
{{- end -}}
{{- end -}}

{{- define "leasenode.backupClaim" -}}
{{ default (printf "%s-backups" (include "leasenode.name" .)) .Values.backup.claimName }}
{{- end -}}
