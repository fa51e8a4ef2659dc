# Addresses and small functions that all scripts share. The addresses exist only in a cluster's own network namespaces.

readonly NODE_NETWORK=10.87.0 POD_NETWORK=10.244 SERVICE_NETWORK=10.96.0
readonly CONTROL_ADDRESS=$NODE_NETWORK.1
readonly MAX_NODES=9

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
