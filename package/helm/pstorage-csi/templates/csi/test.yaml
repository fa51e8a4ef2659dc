{{- with $class := include "pstorage.className" (list . .Values.storageClass) }}
{{- $claims := dict "volume" "ReadWriteOnce" }}
{{- $volumeOnly := pick ($.Values.storageClass.parameters | default dict) "iops" "bandwidth" "encryptionKey" "backupSchedule" "csi.storage.k8s.io/fstype" }}
{{- if and $.Values.directories (not $volumeOnly) }}
{{- $_ := set $claims "directory" "ReadWriteMany" }}
{{- end }}
# The claims are created and deleted with the pod. A pod that has failed stays, for `kubectl describe` and `kubectl logs`.
apiVersion: v1
kind: Pod
metadata:
  {{- include "pstorage.metadata" (list $ "test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
  {{- /* It needs a node plug-in, whose tolerations would also admit a node that has failed. */}}
  {{- include "pstorage.placement" (set (pick $.Values.node "nodeSelector" "affinity") "tolerations" $.Values.controller.tolerations) | nindent 2 }}
  securityContext: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: test
      {{- include "pstorage.image" $ | nindent 6 }}
      {{- include "pstorage.unprivileged" $ | nindent 6 }}
      args: [csi, helper, write-and-read{{ range $name, $_ := $claims }}, /{{ $name }}{{ end }}]
      resources: {{ toJson $.Values.node.resources }}
      volumeMounts:
        {{- range $name, $_ := $claims }}
        - {name: {{ $name }}, mountPath: /{{ $name }}}
        {{- end }}
  volumes:
    {{- range $name, $mode := $claims }}
    - name: {{ $name }}
      ephemeral:
        volumeClaimTemplate:
          spec: {storageClassName: {{ $class }}, accessModes: [{{ $mode }}], resources: {requests: {storage: 300Mi}}}
    {{- end }}
{{- end }}
