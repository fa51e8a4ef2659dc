{{/*
The charts pstorage-csi and pstorage share this directory. Only the second has the value `storage`.
After `helm upgrade --reuse-values`, the values that are newer than the release are missing, so each must work when it is nil.
*/}}

{{- define "pstorage.cluster" -}}
{{- if .Values.storage }}
{{- .Values.cluster | default .Release.Name }}
{{- else }}
{{- required "set `cluster` to the name of the pstorage cluster" .Values.cluster }}
{{- end }}
{{- end }}

{{- define "pstorage.driverName" -}}
{{- if .Values.driverName }}
{{- .Values.driverName }}
{{- else if and .Values.storage (ne .Release.Name "pstorage") }}
{{- if gt (len .Release.Name) 50 }}{{ fail "the release's name is too long for a CSI driver; set `driverName`" }}{{ end }}
{{- .Release.Name }}.csi.pstorage
{{- else -}}
csi.pstorage
{{- end }}
{{- end }}

{{/* Takes the root context and the values of a class. The result is empty if the class is not wanted. */}}
{{- define "pstorage.className" -}}
{{- $class := last . | default dict }}
{{- if not (first .).Values.storage }}
{{- $class.name | default "" }}
{{- else if $class.enabled }}
{{- $class.name | default (first .).Release.Name }}
{{- end }}
{{- end }}

{{/* Takes the root context and a component. Names the roles and bindings outside the release's namespace. */}}
{{- define "pstorage.globalName" -}}
{{- $root := first . }}
{{- if $root.Values.storage }}{{ $root.Release.Namespace }}.{{ end }}{{ $root.Release.Name }}-{{ last . }}
{{- end }}

{{- define "pstorage.encryptionSecret" -}}
{{- if .Values.encryptionSecret }}
{{- .Values.encryptionSecret }}
{{- else if .Values.storage }}
{{- .Release.Name }}-encryption-keys
{{- end }}
{{- end }}

{{/* The storage pods create the Secret, so they must be able to start without it. */}}
{{- define "pstorage.encryptionVolume" -}}
{{- with include "pstorage.encryptionSecret" . -}}
- {name: encryption-keys, secret: {secretName: {{ quote . }}, defaultMode: 256, optional: {{ hasKey $.Values "storage" }}}}
{{- end }}
{{- end }}

{{- define "pstorage.stateSecret" -}}
{{ .Release.Name }}-{{ if .Values.storage }}keys{{ else }}state{{ end }}
{{- end }}

{{- define "pstorage.hasSnapshots" -}}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}true{{ end -}}
{{- end }}

{{- define "pstorage.secret" -}}
{{- if .Values.storage }}
{{- include "pstorage.stateSecret" . }}
{{- else }}
{{- .Values.existingSecret | default (ternary .Release.Name "" (ne .Values.key "")) }}
{{- end }}
{{- end }}

{{- define "pstorage.image" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The first arguments of both plug-ins. */}}
{{- define "pstorage.clusterArguments" -}}
- --cluster={{ include "pstorage.cluster" . }}
{{- with .Values.bootstrap }}
- {{ printf "--bootstrap=%s" (join "," .) | quote }}
{{- end }}
- csi
{{- end }}

{{/* The options that must be the same in both plug-ins. */}}
{{- define "pstorage.driverArguments" -}}
- --prefix={{ .Values.prefix }}
{{- if ne (include "pstorage.driverName" .) "csi.pstorage" }}
- --driver-name={{ include "pstorage.driverName" . }}
{{- end }}
{{- if or .Values.storageCapacity .Values.zones }}
- --topology
{{- end }}
{{- end }}

{{/*
Takes a plug-in's --metrics, and whether it is in the host's network. The page does not depend on the cluster, so an outage restarts
nothing. A range of ports, or an address that the kubelet may not reach, gets no probes.
*/}}
{{- define "pstorage.pluginProbes" -}}
{{- $address := first . | default "" }}
{{- $isLoopback := and (last .) (regexMatch `^127\.0\.0\.1:[1-9]\d*$` $address) }}
{{- if or $isLoopback (regexMatch `^(0\.0\.0\.0|\[::\]):[1-9]\d*$` $address) }}
{{- $get := dict "path" "/metrics" "port" (splitList ":" $address | last | int) }}
{{- if $isLoopback }}{{ $_ := set $get "host" "127.0.0.1" }}{{ else -}}
ports: [{name: metrics, containerPort: {{ $get.port }}}]
{{- end }}
startupProbe: {httpGet: {{ toJson $get }}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 90}
livenessProbe: {httpGet: {{ toJson $get }}, periodSeconds: 30, timeoutSeconds: 10, failureThreshold: 4}
{{- end }}
{{- end }}

{{- define "pstorage.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
Takes the root context and the names of the keys that a pod gets. The nodes do not get the controller's.
With an external cluster, the state is empty until the controller has written it. Otherwise the pod waits for the storage pods to write it.
*/}}
{{- define "pstorage.secretVolumes" -}}
{{- $root := first . }}
{{- $keys := list }}
{{- range rest . }}
{{- $keys = append $keys (dict "key" . "path" .) }}
{{- end -}}
- name: state
  secret:
    secretName: {{ include "pstorage.stateSecret" $root }}
    optional: {{ not $root.Values.storage }}
    defaultMode: 0400
    items: {{ append $keys (dict "key" "servers.json" "path" "servers.json") | toJson }}
{{- with include "pstorage.secret" $root }}
- name: key
  secret:
    secretName: {{ . }}
    defaultMode: 0400
    items: {{ toJson $keys }}
{{- end }}
{{- end }}

{{- define "pstorage.labels" -}}
app.kubernetes.io/name: {{ if (index . 0).Values.storage }}pstorage{{ else }}pstorage-csi{{ end }}
app.kubernetes.io/instance: {{ (index . 0).Release.Name | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{/* Takes the root context and a component. */}}
{{- define "pstorage.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
namespace: {{ (first .).Release.Namespace }}
labels: {{- include "pstorage.labels" . | nindent 2 }}
{{- end }}

{{/* Takes the root context and a component. A user's label cannot replace one that a selector needs. */}}
{{- define "pstorage.podMetadata" -}}
{{- $values := index (first .).Values (last .) -}}
labels: {{ merge (include "pstorage.labels" . | fromYaml) ($values.podLabels | default dict) | toJson }}
{{- with $values.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Takes a component's values. */}}
{{- define "pstorage.placement" -}}
nodeSelector: {{ toJson .nodeSelector }}
tolerations: {{ toJson .tolerations }}
{{- with .affinity }}
affinity: {{ toJson . }}
{{- end }}
{{- end }}
