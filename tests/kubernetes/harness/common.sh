# Addresses and small functions that all scripts share. The addresses exist only in a cluster's own network namespaces.

readonly MAX_NODES=9

# load_settings FILE reads the choices of `cluster.sh up`, and sets the addresses. A node's address is NODE_PREFIX and a number.
load_settings() {
    IP_VERSION=4 KUBELET_DIR=/var/lib/kubelet
    if [[ -f $1 ]]; then source "$1"; fi
    if [[ $IP_VERSION == 6 ]]; then
        NODE_PREFIX=fd87:: PREFIX_LENGTH=64 POD_RANGE=fd44::/16 SERVICE_PREFIX=fd96:: SERVICE_RANGE=fd96::/112 ANY_ADDRESS=::
        CONTROL_ADDRESS=${NODE_PREFIX}1 CONTROL_HOST=[${NODE_PREFIX}1]
    else
        NODE_PREFIX=10.87.0. PREFIX_LENGTH=24 POD_RANGE=10.244.0.0/16 SERVICE_PREFIX=10.96.0. SERVICE_RANGE=10.96.0.0/24
        ANY_ADDRESS=0.0.0.0 CONTROL_ADDRESS=${NODE_PREFIX}1 CONTROL_HOST=${NODE_PREFIX}1
    fi
    NODE_RANGE=${NODE_PREFIX}0/$PREFIX_LENGTH
}

# pod_range NODE
pod_range() {
    if [[ $IP_VERSION == 6 ]]; then echo "fd44:${1#node}::/64"; else echo "10.244.${1#node}.0/24"; fi
}

die() {
    echo "error: $*" >&2
    exit 1
}

# wait_for SECONDS WHAT COMMAND...
wait_for() {
    local limit=$1 what=$2 start=$SECONDS output
    shift 2
    until output=$("$@" 2>&1); do
        ((SECONDS - start < limit)) || die "waited $limit s for $what${output:+$'\n'$output}"
        sleep "${poll_interval:-1}"
    done
}
