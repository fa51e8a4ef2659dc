apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  storageClassName: pstorage
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
