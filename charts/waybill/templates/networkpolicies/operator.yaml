{{- if .Values.networkPolicies.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "waybill.operator" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "waybill.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- if .Values.webhook.enabled }}
    # For the API server, which is not a pod and has no predictable address.
    - ports:
        - port: webhook
    {{- end }}
    - ports:
        - port: admin
      from:
        {{- include "waybill.monitoringFrom" . | nindent 8 }}
{{- end }}
