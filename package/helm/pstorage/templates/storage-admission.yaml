{{- if ne (toString .Values.admissionPolicy) "false" }}
{{- $global := include "pstorage.globalName" (list . "storage") }}
# RBAC cannot limit what the storage account puts into a pod or a Secret. Without this policy, its token would give control of every node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $global }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods]}
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets]}
  matchConditions:
    - name: storage-account
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ .Release.Name }}-storage'
  variables:
    - {name: isNewPod, expression: "request.kind.kind == 'Pod' && request.operation == 'CREATE'"}
    - {name: spec, expression: dyn(object).spec}
  validations:
    - message: the storage account may create only Secrets of the type Opaque
      expression: request.kind.kind != 'Secret' || dyn(object).type == 'Opaque'
    - message: the storage account may change only the metadata of a pod
      expression: request.operation != 'UPDATE' || variables.spec == dyn(oldObject).spec
    - message: a guard pod must have no volume, no token, and no access to the node's processes
      expression: >-
        !variables.isNewPod || (
          !has(variables.spec.volumes) && !has(variables.spec.initContainers) &&
          !variables.spec.?automountServiceAccountToken.orValue(true) &&
          !variables.spec.?hostPID.orValue(false) && !variables.spec.?hostIPC.orValue(false))
    - message: a guard pod must have no privileges, and must not read Secrets
      expression: >-
        !variables.isNewPod || variables.spec.securityContext.?runAsNonRoot.orValue(false) && variables.spec.containers.all(c,
          c.?securityContext.?runAsNonRoot.orValue(true) &&
          !c.?securityContext.?privileged.orValue(false) &&
          !c.?securityContext.?allowPrivilegeEscalation.orValue(true) &&
          !c.?securityContext.?capabilities.?add.hasValue() &&
          !has(c.envFrom) && c.?env.orValue([]).all(e, !e.?valueFrom.?secretKeyRef.hasValue()))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $global }}
spec:
  policyName: {{ $global }}
  validationActions: [Deny]
{{- end }}
