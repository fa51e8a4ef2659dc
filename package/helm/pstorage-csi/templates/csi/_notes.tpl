{{- define "pstorage.driverNotes" -}}
{{- $namespace := .Release.Namespace -}}
Some of the pods are privileged. If your cluster enforces Pod Security, as Talos does, they start only after this command:

  kubectl label namespace {{ $namespace }} pod-security.kubernetes.io/enforce=privileged --overwrite

Watch the pods start:

  kubectl get pods -n {{ $namespace }} -l app.kubernetes.io/instance={{ .Release.Name }} --watch
{{- with include "pstorage.className" (list . .Values.storageClass) }}

The StorageClass is `{{ . }}`{{ if $.Values.storageClass.default }}, and it is the default class{{ end }}. To write and read a claim of that class:

  helm test {{ $.Release.Name }} -n {{ $namespace }}
{{- end }}
{{- if not (include "pstorage.hasSnapshots" .) }}

Snapshots are disabled, because the VolumeSnapshot CRDs are missing. Install them with Kubernetes' snapshot controller, and
then run `helm upgrade`.
{{- end }}
{{- end }}
