{{- $storage := .Values.storage }}
{{- if and (gt (add $storage.port 3) 2699) (lt (int $storage.port) 3000) }}
{{- fail "storage.port and the next three ports must be outside 2700-2999, which the chunk servers use" }}
{{- end }}
{{- $disks := $storage.disks | default list }}
{{- range $storage.nodeDisks }}
{{- $disks = concat $disks . }}
{{- end }}
{{- $directories := dict }}
{{- range $disks }}
{{- if hasPrefix "/data/" (printf "%s/" (clean .)) }}
{{- fail (printf "the disk %s cannot be used, because the pods have storage.dataDir at /data; make it storage.dataDir, or mount it elsewhere" .) }}
{{- else if not (hasPrefix "/dev/" .) }}
{{- $_ := set $directories (clean . | sha256sum | trunc 12 | printf "disk-%s") (clean .) }}
{{- end }}
{{- end }}
{{- /* A node that is down must count as unavailable in a rollout, and as unknown before a cluster is created. */}}
{{- $tolerations := $storage.tolerations | default list }}
{{- range list "not-ready" "unreachable" }}
{{- $tolerations = append $tolerations (dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoSchedule") }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "pstorage.metadata" (list . "storage") | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "pstorage.labels" (list . "storage") | nindent 6 }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  template:
    metadata: {{- include "pstorage.podMetadata" (list . "storage") | nindent 6 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-storage
      priorityClassName: system-node-critical
      hostNetwork: true
      # A backup target can be a Service.
      dnsPolicy: ClusterFirstWithHostNet
      # The pause process then reaps the servers that have exited.
      shareProcessNamespace: true
      # A pod stops within seconds, unless the storage needs it. One that would have no successor waits until the values are corrected.
      terminationGracePeriodSeconds: 31536000
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- include "pstorage.placement" (dict "nodeSelector" $storage.nodeSelector "affinity" $storage.affinity "tolerations" $tolerations) | nindent 6 }}
      containers:
        - name: storage
          {{- include "pstorage.image" . | nindent 10 }}
          securityContext: {privileged: true}
          args:
            - kubernetes
            - storage
            - --release={{ .Release.Name }}
            - --prefix={{ .Values.prefix }}
            - --port={{ $storage.port }}
            - --maintenance={{ $storage.maintenance }}
            - --replace-after={{ $storage.replaceAfter }}
            - --keep-free={{ $storage.keepFree }}
            {{- if not $storage.createCluster }}
            - --no-init
            {{- end }}
            {{- with $storage.network }}
            - --network={{ . }}
            {{- end }}
            {{- range $storage.disks }}
            - {{ printf "--disk=%s" (clean .) | quote }}
            {{- end }}
            {{- range $node, $paths := $storage.nodeDisks }}
            {{- range $paths }}
            - {{ printf "--node-disk=%s=%s" $node (clean .) | quote }}
            {{- end }}
            {{- end }}
            {{- range $storage.drainTaints }}
            - {{ print "--drain-taint=" . | quote }}
            {{- end }}
            - --encryption-secret={{ include "pstorage.encryptionSecret" . }}
          env:
            {{- include "pstorage.hostEnvironment" . | nindent 12 }}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            # For `pstorage csi print-volumes`.
            - {name: PSTORAGE_CSI_DRIVER_NAME, value: {{ include "pstorage.driverName" . | quote }}}
            - {name: PSTORAGE_CSI_PREFIX, value: {{ quote .Values.prefix }}}
            {{- with include "pstorage.className" (list . .Values.storageClass) }}
            - {name: PSTORAGE_CSI_STORAGE_CLASS, value: {{ quote . }}}
            {{- end }}
          # The scheduler keeps a second release with the same ports off the node, and says why.
          ports:
            - {name: metadata, containerPort: {{ $storage.port }}}
            - {name: metadata-2, containerPort: {{ add $storage.port 1 }}}
            - {name: metrics, containerPort: {{ add $storage.port 2 }}}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 5, timeoutSeconds: 5}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, initialDelaySeconds: 30, periodSeconds: 30, timeoutSeconds: 10, failureThreshold: 6, terminationGracePeriodSeconds: 90}
          resources: {{ toJson $storage.resources }}
          volumeMounts:
            {{- include "pstorage.hostMounts" . | nindent 12 }}
            - {name: devices, mountPath: /dev}
            # A backup of the metadata is written here first.
            - {name: temporary, mountPath: /var/tmp}
            # The chunk servers' rings outlive the pod here, so its replacement is a process restart and not a power loss.
            - {name: shared-memory, mountPath: /dev/shm}
            {{- range $name, $path := $directories }}
            - {name: {{ $name }}, mountPath: {{ quote $path }}}
            {{- end }}
      volumes:
        {{- include "pstorage.hostVolumes" . | nindent 8 }}
        - {name: temporary, emptyDir: {}}
        - {name: devices, hostPath: {path: /dev, type: Directory}}
        - {name: shared-memory, hostPath: {path: /dev/shm, type: Directory}}
        {{- /* All nodes have the same pod, so a directory of one node must be created on the others. */}}
        {{- range $name, $path := $directories }}
        - {name: {{ $name }}, hostPath: {path: {{ quote $path }}, type: DirectoryOrCreate}}
        {{- end }}
