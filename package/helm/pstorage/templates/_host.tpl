{{/* What the storage pod and the dashboard need to act as their node's host in the cluster. */}}

{{- define "pstorage.dataDir" -}}
{{ .Values.storage.dataDir | default (printf "/var/lib/pstorage-kubernetes/%s" (include "pstorage.cluster" .)) }}
{{- end }}

{{- define "pstorage.hostEnvironment" -}}
- {name: PSTORAGE_NAME, value: {{ include "pstorage.cluster" . | quote }}}
- {name: PSTORAGE_CONFIG, value: /data}
- {name: PSTORAGE_FIND_BY, value: list}
- {name: PSTORAGE_HOST_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: PSTORAGE_HELM_RELEASE, value: {{ quote .Release.Name }}}
- {name: XDG_CACHE_HOME, value: /data/cache}
{{- end }}

{{- define "pstorage.hostMounts" -}}
- {name: data, mountPath: /data}
- {name: encryption-keys, mountPath: /data/encryption-keys, readOnly: true}
{{- range .Values.storage.volumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "pstorage.hostVolumes" -}}
- {name: data, hostPath: {path: {{ include "pstorage.dataDir" . | quote }}, type: DirectoryOrCreate}}
{{ include "pstorage.encryptionVolume" . }}
{{- range .Values.storage.volumes }}
- {{ toJson . }}
{{- end }}
{{- end }}
