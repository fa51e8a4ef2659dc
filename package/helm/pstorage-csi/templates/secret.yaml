{{- if and .Values.nodeKey (not .Values.key) (not .Values.existingSecret) }}
{{- fail "`nodeKey` needs `key`, which is the controller's" }}
{{- end }}
{{- if and .Values.key (not .Values.existingSecret) }}
{{- if and .Values.directories (not .Values.nodeKey) }}
{{- fail "with `directories`, set `nodeKey` to a weaker key, so that the nodes do not get the controller's" }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace }}
data:
  controller.key: {{ .Values.key | b64enc }}
  node.key: {{ .Values.nodeKey | default .Values.key | b64enc }}
{{- end }}
---
# The controller keeps the renewed keys and the addresses of the metadata servers here. An upgrade leaves its data alone.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-state
  namespace: {{ .Release.Namespace }}
  annotations:
    # The keys in the values may have expired by the time of a reinstallation.
    helm.sh/resource-policy: keep
