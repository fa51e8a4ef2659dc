{{- $isGke := or (contains "gke" .Capabilities.KubeVersion.Version) (.Capabilities.APIVersions.Has "networking.gke.io/v1") }}
{{- if or .Values.priorityQuota (and $isGke (ne .Release.Namespace "kube-system")) }}
# Outside kube-system, GKE admits pods of the system's priority classes only if a quota covers them.
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "pstorage.metadata" (list . "critical-pods") | nindent 2 }}
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- end }}
