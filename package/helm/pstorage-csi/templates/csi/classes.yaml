{{- $driver := include "pstorage.driverName" . }}
{{- $storageClass := include "pstorage.className" (list . .Values.storageClass) }}
{{- $snapshotClass := include "pstorage.className" (list . .Values.snapshotClass) }}
{{- with .Values.storageClass }}
{{- if $storageClass }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $storageClass }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .default | quote }}
provisioner: {{ $driver }}
allowVolumeExpansion: true
volumeBindingMode: {{ .volumeBindingMode | default "Immediate" }}
reclaimPolicy: {{ .reclaimPolicy }}
mountOptions: {{ toJson .mountOptions }}
{{- with .parameters }}
parameters:
  {{- range $name, $value := . }}
  {{- /* Helm would print a large number with an exponent. */}}
  {{ $name }}: {{ ternary (int64 $value) $value (kindIs "float64" $value) | quote }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $snapshotClass (include "pstorage.hasSnapshots" .) }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ $snapshotClass }}
  {{- if .Values.snapshotClass.default }}
  annotations:
    snapshot.storage.kubernetes.io/is-default-class: "true"
  {{- end }}
driver: {{ $driver }}
deletionPolicy: {{ .Values.snapshotClass.deletionPolicy }}
{{- if .Values.groupSnapshots }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1beta2
kind: VolumeGroupSnapshotClass
metadata:
  name: {{ $snapshotClass }}
driver: {{ $driver }}
deletionPolicy: {{ .Values.snapshotClass.deletionPolicy }}
{{- end }}
{{- end }}
