{{- $labels := include "pstorage.labels" (list . "node") }}
{{- $kubelet := .Values.node.kubeletDir | trimSuffix "/" }}
{{- $plugin := printf "%s/plugins/csi.pstorage" $kubelet }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-node
  namespace: {{ .Release.Namespace }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      # The volumes' processes outlive the pod, so they cannot be in its network or PID namespace.
      hostNetwork: true
      hostPID: true
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      tolerations: {{ toJson .Values.node.tolerations }}
      containers:
        - name: driver
          {{- include "pstorage.image" . | nindent 10 }}
          securityContext: {privileged: true}
          args:
            {{- include "pstorage.clusterArguments" . | nindent 12 }}
            - node
            - --socket={{ $plugin }}/csi.sock
            - --prefix={{ .Values.prefix }}
            - --name=$(NODE_NAME)
            - --cgroups=/host/cgroup
            - --state=/state
            {{- with .Values.node.driver }}
            - --driver={{ . }}
            {{- end }}
            {{- with .Values.node.metrics }}
            - --metrics={{ . }}
            {{- end }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- if include "pstorage.secret" . }}
            - {name: PSTORAGE_KEY, value: /secret/node.key}
            {{- end }}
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
            {{- if .Values.encryptionSecret }}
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
          resources: {{ toJson .Values.node.resources }}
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
        {{- with .Values.encryptionSecret }}
        - {name: encryption-keys, secret: {secretName: {{ quote . }}, defaultMode: 256}}
        {{- end }}
        {{- include "pstorage.secretVolumes" (list . "node.key") | nindent 8 }}
