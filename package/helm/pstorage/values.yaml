# docs/reference/chart-values.md says what a change of each value does to a running release.

# The name of the pstorage cluster. The default is the release's name. A new installation with the same name adopts the data on the nodes.
cluster: ""
# Volumes are named PREFIX-*. The prefix cannot change.
prefix: k8s
# The default is csi.pstorage for the release `pstorage`, and otherwise RELEASE.csi.pstorage. It cannot change once there are claims.
driverName: ""

storage:
  # The directory on each node for the configuration and the metadata. The default is /var/lib/pstorage-kubernetes/CLUSTER.
  dataDir: ""
  # Each node's disks: block devices below /dev, which are formatted, or directories. A node without any keeps its data in dataDir.
  disks: []
  # Replaces `disks` for single nodes, such as {worker1: [/dev/nvme1n1, /mnt/ssd]}.
  nodeDisks: {}
  # The percentage of dataDir's file system that stays free. The kubelet evicts pods from a node whose disk is nearly full.
  keepFree: 20
  # With false, the pods only adopt a cluster that the nodes already have.
  createCluster: true
  # The network for storage traffic, such as 10.1.0.0/24. The default is each node's address in Kubernetes.
  network: ""
  # This port and the next three are opened on the hosts, so a second release needs others. Chunk servers take free ports in 2700-2999.
  port: 2510
  # How long a cordon postpones the repair of a node's replicas.
  maintenance: 30m
  # How long after the deletion of a Node its servers are replaced.
  replaceAfter: 10m
  # The keys of further taints that count as a cordon. Those of EKS, GKE, Karpenter and the Cluster Autoscaler always do.
  drainTaints: []
  # These three choose the nodes that store data. Remove a node's host from the cluster before you exclude that node.
  nodeSelector: {}
  affinity: {}
  tolerations: []
  podAnnotations: {}
  podLabels: {}
  # The servers size their caches to fit a memory limit. Allow at least 768Mi for one disk, and 300Mi for each further one.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  # Further volumes for the storage pods and the dashboard, such as a backup target's directory.
  volumes: []
  volumeMounts: []

# Each storage node has a guard pod, whose PodDisruptionBudget delays a drain that would stop the storage.
guard:
  podAnnotations: {}
  podLabels: {}
  resources:
    requests: {cpu: 1m, memory: 8Mi}

# It runs on a storage node, and also serves the cluster's metrics.
dashboard:
  enabled: true
  # Use "[::]" for IPv6 pods.
  listen: 0.0.0.0
  # Otherwise every pod can read the status and the names of volumes and claims. Actions always need a login.
  # It needs tlsSecret or ingress.
  requireLogin: false
  # An existing Secret of the type kubernetes.io/tls. Without it or an Ingress, logins work only through `kubectl port-forward`.
  tlsSecret: ""
  # An Ingress that ends TLS. Its controller must set the header X-Forwarded-Proto, as the usual ones do.
  ingress:
    enabled: false
    host: ""
    className: ""
    # The Ingress's certificate. The default is that of its controller.
    tlsSecret: ""
    annotations: {}
  service:
    type: ClusterIP
    annotations: {}
  nodeSelector: {}
  affinity: {}
  # It also has storage.tolerations.
  tolerations:
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
  podAnnotations: {}
  podLabels: {}
  resources:
    requests: {cpu: 10m, memory: 32Mi}

# Closes the dashboard and the controller's metrics to other pods. `kubectl port-forward` keeps working.
networkPolicy:
  enabled: false
  # The peers that may connect, such as [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}].
  from: []
# A ValidatingAdmissionPolicy keeps the storage account from creating privileged pods. Disable it if a webhook adds volumes to all pods.
admissionPolicy: true

# A target or a schedule that you take out of these values stays in use, until `pstorage backup` removes it.
backups:
  # Such as {offsite: {location: "s3:https://s3.example.org/bucket", secret: offsite, hostStyle: false}}. The Secret has the entry
  # `password`, for S3 also AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and optionally other AWS_* variables, HTTPS_PROXY and ca.crt.
  targets: {}
  # Such as {daily: {every: 1d, keep: "7d,12mo"}}. The other options of `pstorage backup schedule set` are target, at, keepWithin, rate,
  # readBack, exclude and together. A schedule covers all claims unless it has `include`, and the metadata unless `metadata` is false.
  schedules: {}
  # A cluster that has never had claims first restores those of an earlier cluster, and creates their PersistentVolumes. New claims wait
  # meanwhile. It does nothing in any other cluster, so it can stay enabled.
  restore:
    enabled: false
    # The default is the only target.
    target: ""
    # A name, or at least 8 digits of an id from `pstorage backup list`. The default is the latest cluster with this one's name, if any.
    cluster: ""
    # The volumes and directories to leave out, such as [k8s-pvc-1234*].
    exclude: []

# The first two are created if the Prometheus operator's CRDs exist when the chart is installed or upgraded. The rules and the Grafana
# dashboard cover all clusters, so a second release can disable them.
monitoring:
  serviceMonitor:
    enabled: true
    # The labels that your Prometheus selects, such as {release: kube-prometheus-stack}.
    labels: {}
    interval: 30s
    # Further fields of the dashboard's endpoint: tlsConfig for dashboard.tlsSecret, and authorization for dashboard.requireLogin.
    dashboardEndpoint: {}
  prometheusRule:
    enabled: true
    labels: {}
  # A ConfigMap for Grafana's sidecar.
  grafanaDashboard:
    enabled: true
    labels: {grafana_dashboard: "1"}
    annotations: {}

# The Secret with one entry for each key that the StorageClass parameter encryptionKey names. The default is RELEASE-encryption-keys.
# Unless it exists, it is created with the entry `default`. Uninstalling leaves it in place.
encryptionSecret: ""
# An existing Secret with files from /etc/pstorage/backup-targets. The controller restores claims from those targets.
# The default is to restore from backups.targets.
backupTargetsSecret: ""

# Provide ReadWriteMany file systems.
directories: true
# Move the pods of a node whose kubelet has been silent for this long, if the storage cannot reach it either. For that, the
# controller may delete any pod or VolumeAttachment, and change the status of nodes. An empty value disables it.
failover: 20s
# Needs the VolumeGroupSnapshot CRDs, and a snapshot controller with that feature.
groupSnapshots: false
# Publish the free space to the scheduler, which uses it for classes with the volumeBindingMode WaitForFirstConsumer.
storageCapacity: true
# Report each node's site as its zone. Every node then needs the label topology.kubernetes.io/zone, and a storage pod.
zones: false
# Take a volume from a node that has no VolumeAttachment for it, as after a rebuild of Kubernetes. That node is fenced first.
releaseStaleAttachments: true
# Create a ResourceQuota that admits the priority classes system-*. GKE needs one outside kube-system, and gets it without this value.
priorityQuota: false

# The image from the Dockerfile, or from `cargo xtask image`. The default tag is the chart's appVersion.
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
  nodeTaintsPolicy: Ignore
  # Where to serve Prometheus metrics, such as 0.0.0.0:2540, or [::]:2540 for IPv6 pods. The driver's probes need this port.
  metrics: 0.0.0.0:2540
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}
  podLabels: {}
  tolerations:
    # The second controller needs a node in a cluster with one worker too.
    - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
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
  # This port is opened on the host. The driver's probes need it. The default is storage.port + 3 on 127.0.0.1.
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

# Kubernetes cannot change most fields of a class. Delete the class before such an upgrade, which leaves its claims alone.
storageClass:
  enabled: true
  # The default is the release's name.
  name: ""
  default: true
  reclaimPolicy: Delete
  volumeBindingMode: WaitForFirstConsumer
  # replicas, tier, failureDomain, durability, encoding, encodeAfter, allowLessRedundancy, iops, bandwidth,
  # encryptionKey, backupSchedule and csi.storage.k8s.io/fstype.
  parameters: {}
  # XFS and ext4 are mounted with discard, unless this has nodiscard. Directories ignore the options that they do not know.
  mountOptions: []

# It is created, and snapshots work, if the VolumeSnapshot CRDs exist when the chart is installed or upgraded.
snapshotClass:
  enabled: true
  # The default is the release's name.
  name: ""
  # Whether it is the default among the snapshot classes of this driver.
  default: true
  deletionPolicy: Delete
