{{- if .Values.monitoring.rules.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: waybill
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.monitoringLabels" . | nindent 4 }}
spec:
  {{- /* Alertmanager cannot follow a relative link. */}}
  {{- $runbook := "runbook: Waybill's docs/" }}
  {{- with .Values.monitoring.rules.runbookPrefix }}
  {{- $runbook = printf "runbook_url: %sdocs/" . }}
  {{- end }}
  {{- .Files.Get "files/alerts/waybill.yaml" | replace "runbook_url: docs/" $runbook | nindent 2 }}
{{- end }}
