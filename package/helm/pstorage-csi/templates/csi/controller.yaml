{{- $labels := include "pstorage.labels" (list . "controller") }}
{{- /* The resizer would otherwise watch all pods, which only drivers without online expansion need. */}}
{{- $resizer := list "--handle-volume-inuse-error=false" }}
{{- /* Older API servers drop the fields that this feature needs. The sidecars detect VolumeAttributesClass themselves. */}}
{{- if semverCompare "<1.32.0-0" .Capabilities.KubeVersion.Version }}
{{- $resizer = append $resizer "--feature-gates=RecoverVolumeExpansionFailure=false" }}
{{- end }}
{{- $provisioner := list "--extra-create-metadata" }}
{{- if .Values.storageCapacity }}
{{- /* The Deployment owns the CSIStorageCapacity objects, so they outlast an upgrade. */}}
{{- $provisioner = concat $provisioner (list "--enable-capacity" "--capacity-ownerref-level=2" "--capacity-poll-interval=20s" "--immediate-topology=false") }}
{{- end }}
{{- /* A failover waits for the attacher, whose leader may have run on the failed node. With the defaults, its election takes up to 37 s. */}}
{{- $attacher := list "--leader-election-lease-duration=12s" "--leader-election-renew-deadline=9s" "--leader-election-retry-period=2s" "--retry-interval-max=15s" }}
{{- $sidecars := dict "provisioner" $provisioner "attacher" $attacher "resizer" $resizer }}
{{- $ports := dict "provisioner" 29601 "attacher" 29602 "resizer" 29603 "snapshotter" 29604 }}
{{- if include "pstorage.hasSnapshots" . }}
{{- $_ := set $sidecars "snapshotter" (list (printf "--feature-gates=CSIVolumeGroupSnapshot=%t" .Values.groupSnapshots)) }}
{{- end }}
{{- $targetsSecret := .Values.backupTargetsSecret }}
{{- if (.Values.backups).targets }}
{{- $targetsSecret = $targetsSecret | default (print .Release.Name "-backup-targets") }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "pstorage.metadata" (list . "controller") | nindent 2 }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata: {{- include "pstorage.podMetadata" (list . "controller") | nindent 6 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- include "pstorage.placement" .Values.controller | nindent 6 }}
      enableServiceLinks: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          {{- /* With Ignore, a cordoned node still counts. An evicted controller then waits for it, rather than join the other one for good. */}}
          nodeTaintsPolicy: {{ .Values.controller.nodeTaintsPolicy | default "Honor" }}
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
            {{- include "pstorage.driverArguments" . | nindent 12 }}
            - --events
            - --state=/state
            - --state-secret={{ include "pstorage.stateSecret" . }}
            {{- if include "pstorage.secret" . }}
            - --node-key=/secret/node.key
            {{- end }}
            {{- if .Values.directories }}
            - --directories
            {{- end }}
            {{- if .Values.releaseStaleAttachments }}
            - --release-stale-attachments
            {{- end }}
            {{- if ((.Values.backups).restore).enabled }}
            - --restore-state={{ .Release.Name }}-restore
            {{- with include "pstorage.className" (list . .Values.storageClass) }}
            - --storage-class={{ . }}
            {{- end }}
            {{- end }}
            {{- with .Values.failover }}
            - --failover={{ . }}
            {{- end }}
            {{- with .Values.controller.metrics }}
            - --metrics={{ . }}
            {{- end }}
          {{- include "pstorage.pluginProbes" (list .Values.controller.metrics false) | nindent 10 }}
          resources: {{ toJson .Values.controller.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: configuration, mountPath: /etc/pstorage}
            - {name: cache, mountPath: /cache}
            - {name: state, mountPath: /state, readOnly: true}
            {{- if include "pstorage.encryptionSecret" . }}
            - {name: encryption-keys, mountPath: /etc/pstorage/encryption-keys, readOnly: true}
            {{- end }}
            {{- if $targetsSecret }}
            - {name: backup-targets, mountPath: /etc/pstorage/backup-targets, readOnly: true}
            {{- end }}
            {{- if include "pstorage.secret" . }}
            - {name: key, mountPath: /secret, readOnly: true}
            {{- end }}
            {{- range .Values.controller.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
          env:
            {{- if .Values.storage }}
            - {name: PSTORAGE_FIND_BY, value: list}
            {{- end }}
            - {name: XDG_CACHE_HOME, value: /cache}
            {{- /* A pinned image of release 0.3 ignores the variable, but would refuse the option. */}}
            - {name: PSTORAGE_CSI_RECORD_CLAIMS, value: "true"}
            {{- if include "pstorage.secret" . }}
            - {name: PSTORAGE_KEY, value: /secret/controller.key}
            {{- end }}
        {{- range $name, $arguments := $sidecars }}
        - name: {{ $name }}
          image: {{ index $.Values.sidecars $name }}
          imagePullPolicy: {{ $.Values.imagePullPolicy }}
          {{- include "pstorage.unprivileged" $ | nindent 10 }}
          {{- $port := index $ports $name }}
          args: {{ concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=90s" (printf "--http-endpoint=:%d" $port)) $arguments | toJson }}
          {{- if eq $name "provisioner" }}
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          {{- end }}
          livenessProbe:
            httpGet: {path: /healthz/leader-election, port: {{ $port }}}
            initialDelaySeconds: 30
            periodSeconds: 60
            timeoutSeconds: 10
          resources: {{ $.Values.controller.sidecarResources | default $.Values.controller.resources | toJson }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: configuration, emptyDir: {}}
        - {name: cache, emptyDir: {}}
        {{- with $targetsSecret }}
        - {name: backup-targets, secret: {secretName: {{ quote . }}, defaultMode: 256}}
        {{- end }}
        {{- range .Values.controller.volumes }}
        - {{ toJson . }}
        {{- end }}
        {{- include "pstorage.encryptionVolume" . | nindent 8 }}
        {{- include "pstorage.secretVolumes" (list . "controller.key" "node.key") | nindent 8 }}
