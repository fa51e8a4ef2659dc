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

{{/* Takes the root context and the plug-in's name. Each pod gets only its own key. */}}
{{- define "pstorage.keyVolume" -}}
{{- $plugin := index . 1 }}
{{- with include "pstorage.secret" (index . 0) -}}
- name: key
  secret:
    secretName: {{ . }}
    defaultMode: 0400
    items: [{key: {{ $plugin }}.key, path: key}]
{{- end }}
{{- end }}

{{- define "pstorage.labels" -}}
app.kubernetes.io/name: pstorage-csi
app.kubernetes.io/instance: {{ (index . 0).Release.Name }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}
