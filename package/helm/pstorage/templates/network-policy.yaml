{{- with .Values.networkPolicy }}
{{- if .enabled }}
# The other pods are in their nodes' networks, to which no policy applies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "pstorage.metadata" (list $ "ingress") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ omit (include "pstorage.labels" (list $ "") | fromYaml) "app.kubernetes.io/component" | toJson }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [dashboard, controller]}
  policyTypes: [Ingress]
  {{- with .from }}
  ingress:
    - from: {{ toJson . }}
      ports: [{port: dashboard}, {port: metrics}]
  {{- end }}
{{- end }}
{{- end }}
