apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ include "pstorage.driverName" . }}
spec:
  attachRequired: true
  storageCapacity: {{ .Values.storageCapacity | default false }}
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
