{{/* Starts a cert-manager object. Takes the root context, the kind and the suffix of the name. */}}
{{- define "leasenode.certManager" -}}
{{- $name := printf "%s-%s" (include "leasenode.name" (first .)) (last .) -}}
---
apiVersion: cert-manager.io/v1
kind: {{ index . 1 }}
metadata:
  name: {{ $name }}
  labels:
    {{- include "leasenode.labels" (first .) | nindent 4 }}
spec:
  {{- if eq (index . 1) "Certificate" }}
  secretName: {{ $name }}
  privateKey:
    algorithm: ECDSA
    {{- /* A new CA key would invalidate the certificates in use. */}}
    rotationPolicy: {{ ternary "Never" "Always" (hasSuffix "-ca" $name) }}
  {{- end }}
{{- end -}}

{{- if and .Values.tls.enabled .Values.tls.certManager -}}
{{- $name := include "leasenode.name" . -}}
{{- $domain := include "leasenode.domain" . | replace "$(POD_NAMESPACE)" .Release.Namespace -}}
{{- $clientIssuer := default (dict "name" (printf "%s-client-ca" $name)) .Values.tls.issuerRef | toJson -}}
{{ include "leasenode.certManager" (list . "Issuer" "self-signed") }}
  selfSigned: {}
{{- range $ca, $needed := dict "peer-ca" true "client-ca" (empty .Values.tls.issuerRef) }}
{{- if $needed }}
{{ include "leasenode.certManager" (list $ "Certificate" $ca) }}
  issuerRef:
    name: {{ $name }}-self-signed
  isCA: true
  commonName: {{ $name }}-{{ $ca }}
  duration: 87600h
{{ include "leasenode.certManager" (list $ "Issuer" $ca) }}
  ca:
    secretName: {{ $name }}-{{ $ca }}
{{- end }}
{{- end }}
{{ include "leasenode.certManager" (list . "Certificate" "peer-tls") }}
  issuerRef:
    name: {{ $name }}-peer-ca
  usages: [digital signature, server auth, client auth]
  dnsNames:
    {{- range $i := until 5 }}
    - {{ $name }}-{{ $i }}
    {{- end }}
{{ include "leasenode.certManager" (list . "Certificate" "server-tls") }}
  issuerRef: {{ $clientIssuer }}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
    {{- range $i := until 5 }}
    - {{ $name }}-{{ $i }}.{{ $domain }}
    {{- end }}
  ipAddresses:
    - 127.0.0.1
{{- range $client, $needed := dict "admin" true "backup" .Values.backup.enabled "metrics" .Values.serviceMonitor.enabled }}
{{- if $needed }}
{{ include "leasenode.certManager" (list $ "Certificate" (printf "%s-tls" $client)) }}
  issuerRef: {{ $clientIssuer }}
  usages: [digital signature, client auth]
  commonName: {{ $name }}-{{ $client }}
{{- end }}
{{- end }}
{{- end }}
