{{- $release := omit (include "pstorage.labels" (list . "") | fromYaml) "app.kubernetes.io/component" }}
{{- $hasOperator := .Capabilities.APIVersions.Has "monitoring.coreos.com/v1" }}
{{- with .Values.monitoring.serviceMonitor }}
{{- if and .enabled $hasOperator }}
---
# It leads to each pod that has a port named `metrics`.
apiVersion: v1
kind: Service
metadata: {{- include "pstorage.metadata" (list $ "metrics") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ toJson $release }}
  ports: [{name: metrics, port: 2540, targetPort: metrics}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $.Release.Name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{ merge dict (.labels | default dict) $release | toJson }}
spec:
  selector:
    matchLabels: {{ toJson $release }}
  endpoints:
    {{- $endpoint := dict "interval" .interval "honorLabels" true }}
    {{- $scheme := empty $.Values.dashboard.tlsSecret | ternary "http" "https" }}
    - {{ merge (dict "port" "metrics") $endpoint | toJson }}
    - {{ mergeOverwrite (dict "port" "dashboard" "scheme" $scheme) $endpoint (.dashboardEndpoint | default dict) | toJson }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.prometheusRule }}
{{- if and .enabled $hasOperator }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{ merge dict (.labels | default dict) $release | toJson }}
spec: {{- $.Files.Get "monitoring/alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.grafanaDashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-grafana
  namespace: {{ $.Release.Namespace }}
  labels: {{ merge dict (.labels | default dict) $release | toJson }}
  annotations: {{ toJson .annotations }}
data:
  pstorage.json: | {{- $.Files.Get "monitoring/grafana.json" | nindent 4 }}
{{- end }}
{{- end }}
