#!/bin/bash
# A real Kubernetes cluster in namespaces of this host. See docs/internals/testing.md.
set -euo pipefail
shopt -s nullglob inherit_errexit

usage() {
    cat >&2 <<'END'
Usage: cluster.sh COMMAND DIR [ARGUMENTS]

  up DIR [NODES]             Create a cluster in a new directory, with node1 to node3 by default
  down DIR                   Stop the cluster, and delete its directory
  kubectl DIR ARGUMENTS      Run kubectl
  helm DIR ARGUMENTS         Run Helm
  api DIR PATH [OPTIONS]     Send a request to the API server with curl
  client DIR COMMAND         Run a command of this host in the cluster's network, with KUBECONFIG and PATH set
  run DIR NODE COMMAND       Run a command on a node
  load DIR ARCHIVE...        Import images on all nodes, also on those that start later
  add-node DIR               Start another node, and print its name
  add-disk DIR SIZE          Create a loop device, which all nodes can see, and print its path
  power-off DIR NODE         Cut the node's link, and kill its processes
  power-on DIR NODE [--new-address] [--empty-disk]
  rebuild DIR                Power everything off, wipe the state of etcd and the kubelets, and start what was on

It needs root and cgroup v1. PSTORAGE_KUBERNETES_BIN tells `up` where etcd, Helm and Kubernetes' programs are; the default
is target/kubernetes/bin. The nodes have the images localhost/busybox:test and localhost/postgres:test.
For `up`, PSTORAGE_IP_VERSION=6 makes a cluster without IPv4, and PSTORAGE_KUBELET_DIR names another directory for the kubelets.
The logs are in DIR/control/log and DIR/NODE/log.
END
    exit 2
}

here=$(dirname "$(realpath "$0")")
source "$here/harness/common.sh"
source "$here/harness/machines.sh"
source "$here/harness/images.sh"
source "$here/harness/credentials.sh"

check_prerequisites() {
    local bin=$1 program
    ((EUID == 0)) || die "the cluster needs root"
    [[ -e /sys/fs/cgroup/pids/cgroup.procs ]] ||
        die "the cluster needs cgroup v1; boot with systemd.unified_cgroup_hierarchy=0"
    for program in "$bin"/{etcd,helm,kubectl,kubelet,kube-{apiserver,controller-manager,scheduler,proxy}} \
        containerd runc /usr/lib/cni/bridge ip iptables conntrack busybox psql openssl curl jq; do
        command -v "$program" >/dev/null || die "$program is missing; \`cargo xtask soak kubernetes\` installs it"
    done
}

up() {
    local count=${1:-3} version=${PSTORAGE_IP_VERSION:-4} kubelet=${PSTORAGE_KUBELET_DIR:-/var/lib/kubelet} bin number
    [[ $version == [46] ]] || die "PSTORAGE_IP_VERSION must be 4 or 6"
    [[ $kubelet == /var/lib/?* ]] || die "PSTORAGE_KUBELET_DIR must be below /var/lib"
    bin=$(realpath -m "${PSTORAGE_KUBERNETES_BIN:-$here/../../target/kubernetes/bin}")
    [[ $count == [1-$MAX_NODES] ]] || die "a cluster has 1 to $MAX_NODES nodes, not $count"
    check_prerequisites "$bin"
    [[ ! -d $dir || -z $(ls -A "$dir") ]] || die "$dir is not empty; choose another directory, or run \`down\`"
    mkdir -p "$dir"/{control,images,disks}
    chmod 700 "$dir"
    printf 'IP_VERSION=%q KUBELET_DIR=%q\n' "$version" "$kubelet" >"$dir/settings"
    load_settings "$dir/settings"
    choose_cgroups
    ln -s "$bin" "$dir/bin"
    create_credentials
    start_control_plane
    build_test_images "$dir/images"
    for number in $(seq "$count"); do create_node "$number"; done
    start_nodes $(seq -f node%g "$count")
}

down() {
    local file
    for_each_node power_off
    stop_machine control
    for file in /sys/block/loop*/loop/backing_file; do
        if [[ $(cat "$file" 2>/dev/null) == "$dir"/disks/* ]]; then
            losetup --detach "/dev/$(cut -d/ -f4 <<<"$file")"
        fi
    done
    rm -rf --one-file-system "$dir"
}

rebuild() {
    local running
    mapfile -t running < <(for_each_node print_if_running)
    for_each_node power_off
    stop_machine control
    rm -rf "$dir"/control/lib/etcd "$dir"/node?/"${KUBELET_DIR#/var/}" "$dir"/node?/log/{pods,containers} "$dir/cache"
    create_credentials
    start_control_plane
    start_nodes "${running[@]}"
}

print_if_running() { if is_running "$1"; then echo "$1"; fi; }

start_nodes() {
    wait_for 300 "the API server; see $dir/control/log" api /readyz
    in_parallel power_on "$@"
    wait_for 300 "the controller manager; see $dir/control/log" api /api/v1/namespaces/default/serviceaccounts/default
}

# Replaces this process, so that the caller can signal the command.
client() {
    require_running control
    export KUBECONFIG=$dir/credentials/admin.conf KUBECACHEDIR=$dir/cache PATH=$dir/bin:$PATH no_proxy='*' NO_PROXY='*'
    exec nsenter --target "$(init_pid control)" --net -- "$@"
}

# Polling with curl costs far less than with kubectl. Like `client`, this replaces the process.
api() {
    client curl --silent --fail --max-time 20 --cacert "$dir/credentials/ca.pem" \
        --header "@$dir/credentials/admin.header" "https://$CONTROL_HOST:6443$1" "${@:2}"
}

start_control_plane() {
    start_machine control
    ip_on control <<END
link add switch address 02:00:00:00:01:00 type bridge
address add $CONTROL_ADDRESS/$PREFIX_LENGTH dev switch
link set switch up
END
}

for_each_node() {
    local paths=("$dir"/node?)
    in_parallel "$1" "${paths[@]##*/}"
}

# in_parallel FUNCTION NODE...
in_parallel() {
    local node pid pids=() status=0
    for node in "${@:2}"; do
        "$1" "$node" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid" || status=1; done
    return $status
}

require_node() {
    [[ $1 == node? && -d $dir/$1 ]] || die "the cluster in $dir has no node \`$1\`"
}

create_node() {
    mkdir "$dir/node$1"
    echo "${NODE_PREFIX}1$1" >"$dir/node$1/address"
}

add_node() {
    local nodes=("$dir"/node?)
    local number=$((${#nodes[@]} + 1))
    ((number <= MAX_NODES)) || die "a cluster has at most $MAX_NODES nodes"
    create_node $number
    power_on "node$number"
    echo "node$number"
}

add_disk() {
    local file
    file=$(mktemp -p "$dir/disks")
    truncate --size "$1" "$file"
    losetup --find --show "$file"
}

power_on() {
    local node=$1 option address
    require_node "$node"
    require_running control
    ! is_running "$node" || die "$node is already on"
    address=$(<"$dir/$node/address")
    for option in "${@:2}"; do
        case $option in
        # The last digit remains the node's number, so no two nodes get the same address.
        --new-address) address=$NODE_PREFIX$((${address##*[.:]} % 240 + 10)) ;;
        --empty-disk) rm -rf "${dir:?}/$node"/{lib,log,overlay} ;;
        *) usage ;;
        esac
    done
    echo "$address" >"$dir/$node/address"
    start_machine "$node"
    wait_for 120 "containerd; see $dir/$node/log" run_on "$node" test -S /run/containerd/containerd.sock
    import_images "$node"
    connect_node "$node" "$address"
    wait_for 300 "$node to become ready; see $dir/$node/log" is_node_ready "$node"
    # The first request finds the API server's old connection to the kubelet, and fails.
    wait_for 120 "the kubelet of $node" api "/api/v1/nodes/$node/proxy/healthz"
}

# The control plane's machine is the switch, and the router between the nodes' pod networks. It has no route out.
connect_node() {
    local node=$1 address=$2 number=${1#node}
    ip_on control <<END
link add $node type veth peer name eth0 address 02:00:00:00:00:0$number netns $(init_pid "$node")
link set $node master switch up
route replace $(pod_range "$node") via $address
END
    ip_on "$node" <<END
address add $address/$PREFIX_LENGTH dev eth0
link set eth0 up
route add default via $CONTROL_ADDRESS
END
}

# After a short outage the Node object is still Ready, so its boot id is compared too.
is_node_ready() {
    api "/api/v1/nodes/$1" | jq -e --arg boot "$(<"$dir/$1/boot_id")" \
        '.status | .nodeInfo.bootID == $boot and any(.conditions[]; .type == "Ready" and .status == "True")'
}

power_off() {
    require_node "$1"
    # Peers must see silence, not the resets that the kernel sends for killed processes.
    if is_running control && ip_on control <<<"link show $1" &>/dev/null; then
        ip_on control <<<"link delete $1"
    fi
    stop_machine "$1"
}

load() {
    local archive
    for archive; do
        tar -tf "$archive" >/dev/null || die "$archive is not an image archive"
        cp "$archive" "$dir/images/"
    done
    for_each_node import_images
}

import_images() {
    local node=$1 archive stamp
    is_running "$node" || return 0
    mkdir -p "$dir/$node/lib/imported"
    for archive in "$dir"/images/*; do
        stamp=$dir/$node/lib/imported/${archive##*/}
        [[ $archive -nt $stamp ]] || continue
        run_on "$node" ctr --namespace k8s.io images import - <"$archive" >/dev/null
        touch "$stamp"
    done
}

main() {
    (($# >= 2)) || usage
    local command=$1
    dir=$(realpath -m "$2")
    shift 2
    [[ $command == up || -f $dir/cgroup-prefixes ]] || die "$dir has no cluster; create one with \`up\`"
    load_settings "$dir/settings"
    case $command in
    up | down | rebuild | add-node) "${command/-/_}" "$@" ;;
    kubectl | helm) client "$command" "$@" ;;
    api | client | load | add-disk | power-off | power-on)
        (($# >= 1)) || usage
        "${command/-/_}" "$@"
        ;;
    run)
        (($# >= 2)) || usage
        run_on "$@"
        ;;
    *) usage ;;
    esac
    exit
}

main "$@"
