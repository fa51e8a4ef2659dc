#!/bin/bash
# Process 1 of a machine: builds its file systems, and runs its services.
set -euo pipefail
here=$(dirname "$0")
source "$here/common.sh"
(($$ == 1)) || die "only cluster.sh can start this script"
dir=$1 machine=$2
load_settings "$dir/settings"
readonly CREDENTIALS=/etc/kubernetes

bind() { mount --mkdir --bind "$@"; }

# The root is an overlay on the host's, so no host path of a pod changes the host.
switch_root() {
    local overlay=$dir/$machine/overlay
    mount -t overlay overlay -o "lowerdir=/,upperdir=$overlay/upper,workdir=$overlay/scratch" "$overlay/merged"
    cd "$overlay/merged"
    bind "$dir/$machine/lib" var/lib
    bind "$dir/$machine/log" var/log
    bind -o ro "$dir/bin/" opt/kubernetes/bin
    bind -o ro "$here" opt/kubernetes/harness
    bind -o ro "$dir/credentials" ".$CREDENTIALS"
    # New loop devices appear only in the kernel's one devtmpfs.
    bind /dev dev
    mount -t devpts -o ptmxmode=666 devpts dev/pts
    mount -t tmpfs shm dev/shm
    mount -t tmpfs -o mode=755 run run
    mount -t proc proc proc
    mount -t sysfs sysfs sys
    mount -t fusectl fusectl sys/fs/fuse/connections
    cp "$dir/$machine/boot_id" run/boot_id
    [[ -e $overlay/upper/etc/machine-id ]] || tr -d - <run/boot_id >etc/machine-id
    mkdir -p lib/modules run/host
    pivot_root . run/host
    cd /
    umount --lazy /run/host
}

# In the cgroup namespace, the machine's cgroup is the top of each hierarchy.
mount_cgroups() {
    local controllers
    mount -t tmpfs -o mode=755 cgroups /sys/fs/cgroup
    cut -d: -f2 /proc/self/cgroup | while read -r controllers; do
        case $controllers in
        "") mount --mkdir -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
        name=*) mount --mkdir -t cgroup -o "none,$controllers" cgroup "/sys/fs/cgroup/${controllers#name=}" ;;
        *) mount --mkdir -t cgroup -o "$controllers" cgroup "/sys/fs/cgroup/$controllers" ;;
        esac
    done
}

# The kubelet sets these, and they have no namespace. It gets plain files instead.
hide_host_sysctls() {
    local name
    for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        install -D "/proc/sys/$name" "/run/sysctl/$name"
        mount --bind "/run/sysctl/$name" "/proc/sys/$name"
    done
    mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
}

# Services that give up on an overloaded host are restarted. GOGC trades memory for CPU time.
supervise() {
    while true; do
        GOGC=300 "$@" || true
        sleep 2
    done &>>"/var/log/$1.log" &
}

run_control_plane() {
    until ip "-$IP_VERSION" route | grep -q "^${NODE_PREFIX}.*switch"; do sleep 0.5; done
    supervise etcd --data-dir=/var/lib/etcd --unsafe-no-fsync --heartbeat-interval=500 --election-timeout=2500 \
        --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379
    # The watch cache needs progress notifications, which the etcd of conda-forge is too old to send.
    supervise kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=$CONTROL_ADDRESS --watch-cache=false \
        --etcd-healthcheck-timeout=20s --etcd-readycheck-timeout=20s --enable-priority-and-fairness=false \
        --service-cluster-ip-range=$SERVICE_RANGE --allow-privileged \
        --tls-cert-file=$CREDENTIALS/server.pem --tls-private-key-file=$CREDENTIALS/key.pem \
        --token-auth-file=$CREDENTIALS/tokens.csv --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction \
        --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file=$CREDENTIALS/key.pem --service-account-signing-key-file=$CREDENTIALS/key.pem \
        --kubelet-client-certificate=$CREDENTIALS/server.pem --kubelet-client-key=$CREDENTIALS/key.pem \
        --kubelet-preferred-address-types=InternalIP --kubelet-timeout=30s
    until curl -sf --cacert $CREDENTIALS/ca.pem "https://$CONTROL_HOST:6443/readyz"; do sleep 1; done
    # The timing of node failures keeps Kubernetes' defaults, because the soak measures it.
    local options=("--kubeconfig=$CREDENTIALS/admin.conf" --leader-elect=false --secure-port=0)
    supervise kube-scheduler "${options[@]}"
    supervise kube-controller-manager "${options[@]}" --root-ca-file=$CREDENTIALS/ca.pem \
        --service-account-private-key-file=$CREDENTIALS/key.pem \
        --controllers='*,-horizontalpodautoscaling,-cronjob,-csrsigning,-csrapproving,-csrcleaner'
}

run_node() {
    mkdir -p /run/cni/config
    cat >/run/cni/config/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "subnet": "$(pod_range "$machine")", "dataDir": "/run/cni/addresses"}}]}
END
    supervise containerd --config=/opt/kubernetes/harness/containerd.toml
    # The link appears once the images are imported.
    until ip "-$IP_VERSION" route | grep -q default; do sleep 1; done
    # Nothing answers at the address for DNS. Without one, each pod gets a warning event.
    supervise kubelet --config=/opt/kubernetes/harness/kubelet.yaml --kubeconfig="$CREDENTIALS/$machine.conf" \
        --node-ip="$address" --root-dir="$KUBELET_DIR" --cluster-dns="${SERVICE_PREFIX}10" --housekeeping-interval=50s
    # The size of the connection table has no namespace, and 0 leaves it alone.
    supervise kube-proxy --kubeconfig=$CREDENTIALS/proxy.conf --cluster-cidr=$POD_RANGE --bind-address=$ANY_ADDRESS \
        --conntrack-max-per-core=0 --oom-score-adj=0 --iptables-sync-period=5m
}

main() {
    # /proc is still the host's, and so is this id.
    read -r host_pid _ </proc/self/stat
    exec 3>"$dir/$machine/pid"
    [[ $machine == control ]] || address=$(<"$dir/$machine/address")
    switch_root
    mount_cgroups
    hide_host_sysctls
    mount --make-rshared /
    hostname "$machine"
    rm -f /etc/hosts /etc/resolv.conf
    echo "127.0.0.1 localhost" >/etc/hosts
    touch /etc/resolv.conf
    ip link set lo up
    sysctl -q net.ipv4.ip_forward=1 net.ipv4.conf.{all,default}.{rp_filter,send_redirects}=0
    if [[ $IP_VERSION == 6 ]]; then sysctl -q net.ipv6.conf.all.forwarding=1 net.ipv6.conf.{all,default}.accept_dad=0; fi
    echo "$host_pid" >&3
    exec 3>&-
    if [[ $machine == control ]]; then run_control_plane; else run_node; fi
    wait
}

main
