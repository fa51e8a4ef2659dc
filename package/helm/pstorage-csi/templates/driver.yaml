apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.pstorage
spec:
  attachRequired: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
