apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication:
  x509: {clientCAFile: /etc/kubernetes/ca.pem}
authorization: {mode: AlwaysAllow}
tlsCertFile: /etc/kubernetes/server.pem
tlsPrivateKeyFile: /etc/kubernetes/key.pem
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
runtimeRequestTimeout: 10m
# The disk and the memory are the host's, so their use must not evict pods or images.
evictionHard: {memory.available: "0%", nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%"}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
