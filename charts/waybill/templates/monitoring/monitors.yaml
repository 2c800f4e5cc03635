{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "waybill.operator" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.monitoringLabels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "waybill.selector" . | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.monitoring.interval }}
---
{{- end }}
{{- if .Values.monitoring.podMonitors }}
{{- $root := . }}
{{- range $name := list "waybill-broker" "waybill-proxy" "waybill-injected" "waybill-outbox" }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ $root.Release.Namespace }}
  labels:
    {{- include "waybill.monitoringLabels" $root | nindent 4 }}
spec:
  namespaceSelector:
    {{- if $root.Values.watchNamespaces }}
    matchNames:
      {{- toYaml $root.Values.watchNamespaces | nindent 6 }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    {{- if eq $name "waybill-injected" }}
    matchExpressions:
      - key: waybill.dev/inject
        operator: Exists
    {{- else }}
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
      {{- if ne $name "waybill-outbox" }}
      app.kubernetes.io/managed-by: waybill-operator
      {{- end }}
    {{- end }}
  podMetricsEndpoints:
    - port: {{ ternary "waybill-admin" "admin" (eq $name "waybill-injected") }}
      path: /metrics
      interval: {{ $root.Values.monitoring.interval }}
      {{- if ne $name "waybill-injected" }}
      relabelings:
        # The Broker, Proxy or outbox that a pod belongs to.
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: instance_name
      {{- end }}
---
{{- end }}
{{- end }}
