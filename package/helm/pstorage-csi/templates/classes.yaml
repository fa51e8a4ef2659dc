{{- with .Values.storageClass }}
{{- if .name }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .name }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .default | quote }}
provisioner: csi.pstorage
allowVolumeExpansion: true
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
{{- if and .Values.snapshotClass.name (include "pstorage.hasSnapshots" .) }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Values.snapshotClass.name }}
driver: csi.pstorage
deletionPolicy: {{ .Values.snapshotClass.deletionPolicy }}
{{- if .Values.groupSnapshots }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1beta2
kind: VolumeGroupSnapshotClass
metadata:
  name: {{ .Values.snapshotClass.name }}
driver: csi.pstorage
deletionPolicy: {{ .Values.snapshotClass.deletionPolicy }}
{{- end }}
{{- end }}
