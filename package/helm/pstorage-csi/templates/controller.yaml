{{- $labels := include "pstorage.labels" (list . "controller") }}
{{- /* The resizer would otherwise watch all pods, which only drivers without online expansion need. */}}
{{- $sidecars := dict "provisioner" list "attacher" list "resizer" (list "--handle-volume-inuse-error=false") }}
{{- if include "pstorage.hasSnapshots" . }}
{{- $_ := set $sidecars "snapshotter" (list (printf "--feature-gates=CSIVolumeGroupSnapshot=%t" .Values.groupSnapshots)) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-controller
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      securityContext:
        # A key file must be readable by its owner alone, and the files of a Secret belong to root.
        runAsUser: 0
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          {{- include "pstorage.image" . | nindent 10 }}
          {{- include "pstorage.unprivileged" . | nindent 10 }}
          args:
            {{- include "pstorage.clusterArguments" . | nindent 12 }}
            - controller
            - --socket=/csi/csi.sock
            - --prefix={{ .Values.prefix }}
            - --events
            - --state=/state
            - --state-secret={{ .Release.Name }}-state
            {{- if include "pstorage.secret" . }}
            - --node-key=/secret/node.key
            {{- end }}
            {{- if .Values.directories }}
            - --directories
            {{- end }}
            {{- with .Values.failover }}
            - --failover={{ . }}
            {{- end }}
            {{- with .Values.controller.metrics }}
            - --metrics={{ . }}
            {{- end }}
          resources: {{ toJson .Values.controller.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: configuration, mountPath: /etc/pstorage}
            - {name: cache, mountPath: /cache}
            - {name: state, mountPath: /state, readOnly: true}
            {{- if .Values.encryptionSecret }}
            - {name: encryption-keys, mountPath: /etc/pstorage/encryption-keys, readOnly: true}
            {{- end }}
            {{- if .Values.backupTargetsSecret }}
            - {name: backup-targets, mountPath: /etc/pstorage/backup-targets, readOnly: true}
            {{- end }}
            {{- if include "pstorage.secret" . }}
            - {name: key, mountPath: /secret, readOnly: true}
            {{- end }}
            {{- range .Values.controller.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
          env:
            - {name: XDG_CACHE_HOME, value: /cache}
            {{- if include "pstorage.secret" . }}
            - {name: PSTORAGE_KEY, value: /secret/controller.key}
            {{- end }}
        {{- range $name, $arguments := $sidecars }}
        - name: {{ $name }}
          image: {{ index $.Values.sidecars $name }}
          imagePullPolicy: {{ $.Values.imagePullPolicy }}
          {{- include "pstorage.unprivileged" $ | nindent 10 }}
          args: {{ concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=90s") $arguments | toJson }}
          resources: {{ toJson $.Values.controller.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: configuration, emptyDir: {}}
        - {name: cache, emptyDir: {}}
        {{- with .Values.backupTargetsSecret }}
        - {name: backup-targets, secret: {secretName: {{ quote . }}, defaultMode: 256}}
        {{- end }}
        {{- range .Values.controller.volumes }}
        - {{ toJson . }}
        {{- end }}
        {{- with .Values.encryptionSecret }}
        - {name: encryption-keys, secret: {secretName: {{ quote . }}, defaultMode: 256}}
        {{- end }}
        {{- include "pstorage.secretVolumes" (list . "controller.key" "node.key") | nindent 8 }}
