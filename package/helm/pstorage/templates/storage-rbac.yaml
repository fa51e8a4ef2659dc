{{- $release := .Release.Name }}
{{- $global := include "pstorage.globalName" (list . "storage") }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "pstorage.metadata" (list . "storage") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $global }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $global }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $global }}}
subjects: [{kind: ServiceAccount, name: {{ $release }}-storage, namespace: {{ .Release.Namespace }}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "pstorage.metadata" (list . "storage") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, create, patch, delete]}
  - {apiGroups: [""], resources: [podtemplates], verbs: [get]}
  - {apiGroups: [apps], resources: [daemonsets], verbs: [get]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, create, delete]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $release }}-state, {{ $release }}-restore], verbs: [get, patch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $release }}-backups], verbs: [get]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $release }}-access, {{ $release }}-keys, {{ $release }}-backup-targets]
    verbs: [get, patch]
  {{- $readable := list (include "pstorage.encryptionSecret" .) }}
  {{- range (.Values.backups).targets }}{{ $readable = append $readable .secret }}{{ end }}
  - {apiGroups: [""], resources: [secrets], resourceNames: {{ uniq $readable | toJson }}, verbs: [get]}
  # For the encryption keys. Kubernetes cannot limit this verb to a name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "pstorage.metadata" (list . "storage") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $release }}-storage}
subjects: [{kind: ServiceAccount, name: {{ $release }}-storage, namespace: {{ .Release.Namespace }}}]
