{{- $name := include "leasenode.name" . -}}
{{- $login := .Values.serviceAccountLogin -}}
{{- if or (not .Values.tls.enabled) .Values.tls.migrating -}}
{{- if not .Values.allowUnauthenticated -}}
{{- fail "authentication is required: set tls.enabled=true (without tls.migrating), or set allowUnauthenticated=true to let anyone who can reach a node take any lease" -}}
{{- end -}}
{{- if or .Values.policy $login.enabled -}}
{{- fail "policy and serviceAccountLogin require tls.enabled=true, without tls.migrating" -}}
{{- end -}}
{{- end -}}

{{- if .Values.tls.enabled -}}
{{- $identity := printf "%s-%%s" $name -}}
{{- $policy := deepCopy .Values.policy -}}
{{- $rules := default list $policy.rules -}}
{{- $rules = append $rules (dict "identities" (list (printf $identity "admin")) "permissions" (list "read" "hold" "forget" "evict" "admin") "keys" (list "*")) -}}
{{- if .Values.backup.enabled -}}
{{- $rules = append $rules (dict "identities" (list (printf $identity "backup")) "permissions" (list "admin")) -}}
{{- end -}}
{{- if .Values.serviceMonitor.enabled -}}
{{- $rules = append $rules (dict "identities" (list (printf $identity "metrics")) "permissions" (list "metrics")) -}}
{{- end -}}
{{- $_ := set $policy "rules" $rules -}}
{{- if $login.enabled -}}
{{- if $policy.issuers -}}
{{- fail "serviceAccountLogin cannot be combined with policy.issuers" -}}
{{- end -}}
{{- $issuer := dict "issuer" $login.issuer "audience" $login.audience "ca_file" "/etc/leasenode/discovery/ca.crt" "token_file" "/etc/leasenode/discovery/token" -}}
{{- $_ := set $policy "issuers" (list $issuer) -}}
# Needs no role: every service account can read the keys of the issuer.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
---
{{ end -}}
# Nodes reload it without a restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-policy
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
data:
  policy.yaml: |
    {{- toYaml $policy | nindent 4 }}
{{- else if .Values.tls.issuerRef -}}
{{- fail "tls.issuerRef requires tls.enabled=true" -}}
{{- end }}
