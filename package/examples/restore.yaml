# Restores a claim from a backup. The handle is backup:TARGET/VOLUME/ID, with a volume and an id from `pstorage backup list`.
# An administrator creates the VolumeSnapshotContent, and so decides which namespace gets the data.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata:
  name: data-backup
spec:
  driver: csi.pstorage
  deletionPolicy: Delete
  source:
    snapshotHandle: backup:offsite/k8s-pvc-1234/4f1c09ab
  volumeSnapshotRef: {namespace: default, name: data-backup}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: data-backup
  namespace: default
spec:
  source:
    volumeSnapshotContentName: data-backup
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-restored
  namespace: default
spec:
  storageClassName: pstorage
  accessModes: [ReadWriteOnce]
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: data-backup}
  resources:
    requests: {storage: 1Gi}
