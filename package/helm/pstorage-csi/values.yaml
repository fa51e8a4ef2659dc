# docs/reference/chart-values.md says what a change of each value does to a running release.

# The name of the pstorage cluster, and the address of at least one of its metadata servers. The driver learns the others.
cluster: ""
bootstrap: []
# The driver uses only volumes named PREFIX-*. Each Kubernetes cluster needs a prefix of its own, which cannot change.
prefix: k8s
# A second release needs another name for its driver, and for its classes. The name cannot change once there are claims.
driverName: csi.pstorage

# The content of a key file, for --set-file. A cluster without a password needs none.
key: ""
# A weaker key for the nodes. The default is `key`.
nodeKey: ""
# Instead of both: an existing Secret with the entries controller.key and node.key.
existingSecret: ""
# An existing Secret with one entry for each key that the StorageClass parameter encryptionKey names.
encryptionSecret: ""
# An existing Secret with files from /etc/pstorage/backup-targets. The controller restores claims from those targets.
backupTargetsSecret: ""

# Provide ReadWriteMany file systems. Both keys then need `--directories '/kubernetes/PREFIX-*'`.
directories: false
# Move the pods of a node whose kubelet has been silent for this long, if the storage cannot reach it either. For that, the
# controller may delete any pod or VolumeAttachment, and change the status of nodes. An empty value disables it.
failover: 25s
# Needs the VolumeGroupSnapshot CRDs, and a snapshot controller with that feature.
groupSnapshots: false
# Publish the free space to the scheduler, which uses it for classes with the volumeBindingMode WaitForFirstConsumer.
storageCapacity: false
# Report each node's site as its zone. Every node then needs the file /etc/pstorage/location.
zones: false
# Take a volume from a node that has no VolumeAttachment for it, as after a rebuild of Kubernetes. That node is fenced first.
releaseStaleAttachments: false
# Create a ResourceQuota that admits the priority classes system-*. GKE needs one outside kube-system, and gets it without this value.
priorityQuota: false

# The image from `cargo xtask image`. The default tag is the chart's appVersion.
image:
  repository: localhost/pstorage
  tag: ""
  # sha256:..., which takes precedence over the tag.
  digest: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []
# Each may end with @sha256:...
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.0.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.10.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.0.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.4.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0

controller:
  # Failover needs a controller on another node than the one that fails.
  replicas: 2
  # With Ignore, the controllers share a node only if nodeSelector and affinity admit no other. With Honor, they also do so while the
  # other nodes are cordoned or tainted, and then stay together.
  nodeTaintsPolicy: Honor
  # Where to serve Prometheus metrics, such as 0.0.0.0:2540, or [::]:2540 for IPv6 pods. The driver's probes need this port.
  metrics: ""
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}
  podLabels: {}
  tolerations: []
  # Two restores from backups can run at a time. With a memory limit, allow 512 MiB for each.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # For each sidecar. The default is `resources`.
  sidecarResources: {}
  # Further volumes for the driver's container, such as a backup target's directory, or CA certificates in /etc/ssl/certs.
  volumes: []
  volumeMounts: []

node:
  # k0s has /var/lib/k0s/kubelet, and MicroK8s has /var/snap/microk8s/common/var/lib/kubelet.
  kubeletDir: /var/lib/kubelet
  # ublk, nbd or loop. The default is the first that the kernel offers, but nbd if ublk devices cannot grow, as before Linux 6.16.
  driver: ""
  # This port is opened on the host. The driver's probes need it.
  metrics: ""
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}
  podLabels: {}
  tolerations:
    - operator: Exists
  # The volumes' processes run outside the pod, and are not counted here.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # For each sidecar. The default is `resources`.
  sidecarResources: {}

storageClass:
  # An empty name creates none.
  name: pstorage
  default: false
  reclaimPolicy: Delete
  volumeBindingMode: Immediate
  # replicas, tier, failureDomain, durability, encoding, encodeAfter, allowLessRedundancy, iops, bandwidth,
  # encryptionKey, backupSchedule and csi.storage.k8s.io/fstype.
  parameters: {}
  # XFS and ext4 are mounted with discard, unless this has nodiscard. Directories ignore the options that they do not know.
  mountOptions: []

# It is created, and snapshots work, if the VolumeSnapshot CRDs exist when the chart is installed or upgraded.
snapshotClass:
  name: pstorage
  # Whether it is the default among the snapshot classes of this driver.
  default: false
  deletionPolicy: Delete
