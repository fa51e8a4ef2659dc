{{- $labels := include "pstorage.labels" (list . "node") }}
{{- $kubelet := .Values.node.kubeletDir | trimSuffix "/" }}
{{- $plugin := printf "%s/plugins/%s" $kubelet (include "pstorage.driverName" .) }}
{{- $metrics := .Values.node.metrics }}
{{- $config := "/etc/pstorage" }}
{{- with .Values.storage }}
{{- $config = include "pstorage.dataDir" $ }}
{{- $metrics = $metrics | default (printf "127.0.0.1:%d" (add .port 3)) }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "pstorage.metadata" (list . "node") | nindent 2 }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata: {{- include "pstorage.podMetadata" (list . "node") | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      # The volumes' processes outlive the pod, so they cannot be in its network or PID namespace.
      hostNetwork: true
      hostPID: true
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- include "pstorage.placement" .Values.node | nindent 6 }}
      enableServiceLinks: false
      containers:
        - name: driver
          {{- include "pstorage.image" . | nindent 10 }}
          securityContext: {privileged: true}
          args:
            {{- include "pstorage.clusterArguments" . | nindent 12 }}
            - node
            - --socket={{ $plugin }}/csi.sock
            {{- include "pstorage.driverArguments" . | nindent 12 }}
            - --name=$(NODE_NAME)
            - --cgroups=/host/cgroup
            - --state=/state
            {{- with .Values.node.driver }}
            - --driver={{ . }}
            {{- end }}
            {{- with $metrics }}
            - --metrics={{ . }}
            {{- end }}
          env:
            {{- if .Values.storage }}
            - {name: PSTORAGE_FIND_BY, value: list}
            - {name: PSTORAGE_HOST_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- end }}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- if include "pstorage.secret" . }}
            - {name: PSTORAGE_KEY, value: /secret/node.key}
            {{- end }}
          {{- include "pstorage.pluginProbes" (list $metrics true) | nindent 10 }}
          resources: {{ toJson .Values.node.resources }}
          volumeMounts:
            - {name: kubelet, mountPath: {{ $kubelet }}, mountPropagation: Bidirectional}
            - {name: devices, mountPath: /dev}
            - {name: cgroups, mountPath: /host/cgroup}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            - {name: runtime, mountPath: /run/pstorage}
            - {name: mount-options, mountPath: /run/mount}
            - {name: state, mountPath: /state, readOnly: true}
            - {name: logs, mountPath: /var/log/pstorage}
            {{- if .Values.zones }}
            - {name: location, mountPath: /etc/pstorage/location, readOnly: true}
            {{- end }}
            {{- if include "pstorage.encryptionSecret" . }}
            - {name: encryption-keys, mountPath: /etc/pstorage/encryption-keys, readOnly: true}
            {{- end }}
            {{- if include "pstorage.secret" . }}
            - {name: key, mountPath: /secret, readOnly: true}
            {{- end }}
        - name: registrar
          image: {{ .Values.sidecars.registrar }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          # SELinux lets only a privileged container connect to the socket of another privileged one.
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          args: [--csi-address=/csi/csi.sock, --kubelet-registration-path={{ $plugin }}/csi.sock]
          resources: {{ .Values.node.sidecarResources | default .Values.node.resources | toJson }}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: kubelet, hostPath: {path: {{ $kubelet }}, type: Directory}}
        - {name: plugin, hostPath: {path: {{ $plugin }}, type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: {{ $kubelet }}/plugins_registry, type: Directory}}
        - {name: devices, hostPath: {path: /dev, type: Directory}}
        - {name: cgroups, hostPath: {path: /sys/fs/cgroup, type: Directory}}
        - {name: modules, hostPath: {path: /lib/modules}}
        - {name: runtime, hostPath: {path: /run/pstorage, type: DirectoryOrCreate}}
        # systemd finds the option _netdev here.
        - {name: mount-options, hostPath: {path: /run/mount, type: DirectoryOrCreate}}
        - {name: logs, hostPath: {path: /var/log/pstorage, type: DirectoryOrCreate}}
        {{- if .Values.zones }}
        - {name: location, hostPath: {path: {{ printf "%s/location" $config | quote }}, type: File}}
        {{- end }}
        {{- include "pstorage.encryptionVolume" . | nindent 8 }}
        {{- include "pstorage.secretVolumes" (list . "node.key") | nindent 8 }}
