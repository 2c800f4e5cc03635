{{- $manager := .Values.webhook.certManager }}
{{- if and .Values.webhook.enabled $manager.enabled }}
{{- $name := printf "%s-webhook" (include "waybill.operator" .) }}
{{- if not $manager.issuerRef.name }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-root
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
# A separate CA: the API server would switch to a renewed self-signed certificate before the
# operators serve it.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.labels" . | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
  issuerRef:
    name: {{ $name }}-root
    kind: Issuer
    group: cert-manager.io
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.labels" . | nindent 4 }}
spec:
  ca:
    secretName: {{ $name }}-ca
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}
  dnsNames:
    - {{ include "waybill.operator" . }}.{{ .Release.Namespace }}.svc
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    name: {{ $manager.issuerRef.name | default $name }}
    kind: {{ $manager.issuerRef.kind }}
    group: {{ $manager.issuerRef.group }}
{{- end }}
