{{- if .Values.dashboard.enabled }}
{{- $dashboard := .Values.dashboard }}
{{- $labels := include "pstorage.labels" (list . "dashboard") }}
{{- /* It uses the key in its node's data directory, so it must run beside a storage pod. */}}
{{- $selector := dict "matchLabels" (include "pstorage.labels" (list . "storage") | fromYaml) }}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $affinity := $dashboard.affinity | default dict | deepCopy }}
{{- $terms := append (dig "podAffinity" $required list $affinity) (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector) }}
{{- $affinity = mergeOverwrite $affinity (dict "podAffinity" (dict $required $terms)) }}
{{- $tolerations := concat ($dashboard.tolerations | default list) (.Values.storage.tolerations | default list) }}
{{- $ingress := $dashboard.ingress | default dict }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "pstorage.metadata" (list . "dashboard") | nindent 2 }}
spec:
  replicas: 1
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata: {{- include "pstorage.podMetadata" (list . "dashboard") | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 10
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- include "pstorage.placement" (dict "nodeSelector" $dashboard.nodeSelector "affinity" $affinity "tolerations" $tolerations) | nindent 6 }}
      securityContext:
        # The data directory belongs to root, and SELinux keeps ordinary containers out of host paths.
        runAsUser: 0
        seLinuxOptions: {type: spc_t}
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: dashboard
          {{- include "pstorage.image" . | nindent 10 }}
          {{- include "pstorage.unprivileged" . | nindent 10 }}
          args:
            - kubernetes
            - dashboard
            - --
            - --listen={{ $dashboard.listen }}:2520
            - --state-dir=/data/dashboard
            {{- if $dashboard.requireLogin }}
            - --require-login
            {{- end }}
            {{- if $ingress.enabled }}
            - --tls-proxy
            {{- end }}
            {{- if $dashboard.tlsSecret }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            {{- end }}
          env: {{- include "pstorage.hostEnvironment" . | nindent 12 }}
            - {name: TMPDIR, value: /uploads}
          ports: [{name: dashboard, containerPort: 2520}]
          # It listens only once its node has joined the cluster.
          startupProbe: {tcpSocket: {port: dashboard}, periodSeconds: 3, failureThreshold: 1200}
          livenessProbe: {tcpSocket: {port: dashboard}, periodSeconds: 30, timeoutSeconds: 10}
          resources: {{ toJson $dashboard.resources }}
          volumeMounts:
            {{- include "pstorage.hostMounts" . | nindent 12 }}
            - {name: uploads, mountPath: /uploads}
            {{- if $dashboard.tlsSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        {{- include "pstorage.hostVolumes" . | nindent 8 }}
        - {name: uploads, emptyDir: {}}
        {{- with $dashboard.tlsSecret }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 256}}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "pstorage.metadata" (list . "dashboard") | nindent 2 }}
  annotations: {{ toJson $dashboard.service.annotations }}
spec:
  type: {{ $dashboard.service.type }}
  selector: {{- $labels | nindent 4 }}
  ports: [{name: dashboard, port: 2520, targetPort: dashboard}]
{{- if $ingress.enabled }}
{{- $host := required "`dashboard.ingress` needs a `host`" $ingress.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "pstorage.metadata" (list . "dashboard") | nindent 2 }}
  annotations: {{ toJson $ingress.annotations }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $host }}]
      {{- with $ingress.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ .Release.Name }}-dashboard, port: {name: dashboard}}}
{{- end }}
{{- end }}
