{{- define "pstorage.hasSnapshots" -}}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}true{{ end -}}
{{- end }}

{{- define "pstorage.secret" -}}
{{- .Values.existingSecret | default (ternary .Release.Name "" (ne .Values.key "")) -}}
{{- end }}

{{- define "pstorage.image" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
{{- end }}

{{/* The first arguments of both plug-ins. */}}
{{- define "pstorage.clusterArguments" -}}
- --cluster={{ required "set `cluster` to the name of the pstorage cluster" .Values.cluster }}
{{- with .Values.bootstrap }}
- {{ printf "--bootstrap=%s" (join "," .) | quote }}
{{- end }}
- csi
{{- end }}

{{- define "pstorage.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
Takes the root context and the names of the keys that a pod gets. The nodes do not get the controller's.
The state is empty until the controller has written it.
*/}}
{{- define "pstorage.secretVolumes" -}}
{{- $root := first . }}
{{- $keys := list }}
{{- range rest . }}
{{- $keys = append $keys (dict "key" . "path" .) }}
{{- end -}}
- name: state
  secret:
    secretName: {{ $root.Release.Name }}-state
    optional: true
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
app.kubernetes.io/name: pstorage-csi
app.kubernetes.io/instance: {{ (index . 0).Release.Name }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}
