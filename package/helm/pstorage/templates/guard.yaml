# A drain ignores the pods of a DaemonSet. The operator therefore gives each storage node this pod, which a PodDisruptionBudget can protect.
apiVersion: v1
kind: PodTemplate
metadata: {{- include "pstorage.metadata" (list . "guard") | nindent 2 }}
template:
  metadata: {{- include "pstorage.podMetadata" (list . "guard") | nindent 4 }}
  spec:
    automountServiceAccountToken: false
    priorityClassName: system-node-critical
    # It opens no port, and must start even if the pod network is down.
    hostNetwork: true
    terminationGracePeriodSeconds: 5
    enableServiceLinks: false
    imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
    tolerations: [{operator: Exists, effect: NoExecute}]
    securityContext: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, seccompProfile: {type: RuntimeDefault}}
    containers:
      - name: guard
        {{- include "pstorage.image" . | nindent 8 }}
        {{- include "pstorage.unprivileged" . | nindent 8 }}
        args: [kubernetes, guard]
        resources: {{ toJson .Values.guard.resources }}
