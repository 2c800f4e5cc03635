{{- /* `helm upgrade --reuse-values` omits values that are new, so those have defaults here too. */}}
{{- $certManager := and .Values.webhook.enabled .Values.webhook.certManager.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "waybill.operator" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "waybill.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.operator.replicas }}
  selector:
    matchLabels:
      {{- include "waybill.selector" . | nindent 6 }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      {{- /* On the host network, a new pod may need the ports of an old one. */}}
      maxUnavailable: {{ if .Values.operator.hostNetwork }}1{{ else }}0{{ end }}
      maxSurge: 1
  template:
    metadata:
      labels:
        {{- include "waybill.labels" . | nindent 8 }}
        {{- with .Values.operator.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.operator.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "waybill.operator" . }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- if .Values.operator.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.operator.terminationGracePeriodSeconds }}
      securityContext:
        # The image or the cluster picks the user.
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: {{ include "waybill.image" (list . "operator" "waybill-operator") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - --log-format={{ .Values.operator.logFormat }}
            - run
            - --admin-listen=[::]:10925
            - --broker-image={{ include "waybill.image" (list . "broker" "waybill-broker") }}
            - --sidecar-image={{ include "waybill.image" (list . "sidecar" "waybill-sidecar") }}
            - --console-image={{ include "waybill.image" (list . "console" "waybill") }}
            - --image-pull-policy={{ .Values.image.pullPolicy }}
            {{- range .Values.image.pullSecrets }}
            - --image-pull-secret={{ .name }}
            {{- end }}
            - --pod-users={{ .Values.podUsers | default "auto" }}
            - --leader-election-namespace={{ .Release.Namespace }}
            {{- with .Values.networkPolicies }}
            {{- if .enabled }}
            {{- $policies := dict "operatorNamespace" $.Release.Namespace "namespaces" .namespaces "brokersFrom" .brokersFrom "proxiesFrom" .proxiesFrom "monitoringFrom" .monitoringFrom }}
            {{- if .sameNamespace }}{{ $_ := set $policies "sameNamespace" true }}{{ end }}
            - {{ $policies | toJson | printf "--network-policies=%s" | quote }}
            {{- end }}
            {{- end }}
            {{- range .Values.watchNamespaces }}
            - --namespace={{ . }}
            {{- end }}
            {{- if .Values.webhook.enabled }}
            - --webhook-listen=[::]:{{ .Values.webhook.port | default 9443 }}
            - --webhook-service={{ .Release.Namespace }}/{{ include "waybill.operator" . }}
            - --webhook-configuration={{ include "waybill.clusterName" . }}
            {{- if $certManager }}
            - --webhook-certificate-dir=/etc/waybill/webhook
            {{- end }}
            {{- end }}
            {{- range .Values.operator.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RUST_LOG
              value: {{ .Values.operator.logLevel | quote }}
          ports:
            - name: admin
              containerPort: 10925
            {{- if .Values.webhook.enabled }}
            - name: webhook
              containerPort: {{ .Values.webhook.port | default 9443 }}
            {{- end }}
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 5
            timeoutSeconds: 5
          {{- with .Values.operator.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- if $certManager }}
          volumeMounts:
            - name: webhook
              mountPath: /etc/waybill/webhook
              readOnly: true
          {{- end }}
      {{- if $certManager }}
      volumes:
        - name: webhook
          secret:
            secretName: {{ include "waybill.operator" . }}-webhook
      {{- end }}
      affinity:
        {{- with .Values.operator.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "waybill.selector" . | nindent 20 }}
        {{- end }}
      {{- with .Values.operator.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
