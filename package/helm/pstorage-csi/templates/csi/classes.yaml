{{- $driver := include "pstorage.driverName" . }}
{{- $storageClass := include "pstorage.className" (list . .Values.storageClass) }}
{{- $snapshotClass := include "pstorage.className" (list . .Values.snapshotClass) }}
{{- with .Values.storageClass }}
{{- if $storageClass }}
{{- $parameters := dict }}
{{- range $name, $value := .parameters }}
  {{- /* Helm would print a large number with an exponent. */}}
  {{- $_ := set $parameters $name (ternary (int64 $value) $value (kindIs "float64" $value) | toString) }}
{{- end }}
{{- $bindingMode := .volumeBindingMode | default "Immediate" }}
{{- /* Kubernetes would refuse these changes only after Helm has replaced the other objects. */}}
{{- $running := and $.Release.IsUpgrade (lookup "storage.k8s.io/v1" "StorageClass" "" $storageClass) }}
{{- range $field, $value := dict "parameters" $parameters "reclaimPolicy" .reclaimPolicy "volumeBindingMode" $bindingMode "provisioner" $driver }}
  {{- if and $running (ne (toJson $value) (get $running $field | default dict | toJson)) }}
    {{- include "pstorage.refuse" (printf "Kubernetes cannot change `%s` in a StorageClass. If the change is intended, run `kubectl delete storageclass %s`, which leaves its claims alone" $field $storageClass) }}
  {{- end }}
{{- end }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $storageClass }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .default | quote }}
provisioner: {{ $driver }}
allowVolumeExpansion: true
volumeBindingMode: {{ $bindingMode }}
reclaimPolicy: {{ .reclaimPolicy }}
mountOptions: {{ toJson .mountOptions }}
{{- with $parameters }}
parameters: {{- toYaml . | nindent 2 }}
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
