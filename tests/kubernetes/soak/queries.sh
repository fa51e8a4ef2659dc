# Commands and questions for Kubernetes and for the storage. Workloads run in the namespace `default`.

readonly NAMESPACE=storage
# A step can override this with a local variable.
release=pstorage
# For jq: a pod that is being deleted does not count as ready.
readonly READY='def ready: .metadata.deletionTimestamp == null and any(.status.conditions[]?; .type == "Ready" and .status == "True");'

cluster() { "$here/cluster.sh" "$1" "$dir" "${@:2}"; }
kubectl() { cluster kubectl "$@"; }
helm() { cluster helm --namespace $NAMESPACE "$@"; }
api() { cluster api "$@"; }
eventually() { wait_for "$patience" "$@"; }

# api_matches PATH FILTER
api_matches() {
    local reply
    reply=$(api "$1") && jq -e "$READY $2" <<<"$reply" >/dev/null
}

# pods_path [COMPONENT]
pods_path() {
    echo "/api/v1/namespaces/$NAMESPACE/pods?labelSelector=app.kubernetes.io/instance=$release${1:+,app.kubernetes.io/component=$1}"
}

nodes() { api /api/v1/nodes | jq -r '.items[].metadata.name'; }

pstorage() { cluster client timeout "${command_limit:-60}" kubectl -n $NAMESPACE exec "ds/$release-storage" -c storage -- pstorage "$@"; }

# Runs a command with this script's standard input. `kubectl exec ds/NAME` chooses the pod that has been ready for longest.
in_storage_pod() { cluster client timeout "$patience" kubectl -n $NAMESPACE exec -i "ds/$release-storage" -c storage -- "$@"; }

# has_event REASON [TEXT]
has_event() { api_matches "/api/v1/events?fieldSelector=reason=$1" ".items | any(.message | contains(\"${2:-}\"))"; }

# hosts_match FILTER. It prints the hosts, for the message of a wait that fails.
hosts_match() {
    local reply
    reply=$(pstorage host list --json) && jq -c '.hosts[]' <<<"$reply" && jq -e ".hosts | $1" <<<"$reply"
}

is_rolled_out() {
    local apps=/apis/apps/v1/namespaces/$NAMESPACE current='.status.observedGeneration == .metadata.generation'
    api_matches "$(pods_path)" '.items | length > 0 and all(ready or .status.phase == "Succeeded")' &&
        api_matches $apps/daemonsets ".items | all($current and
            (.status | .numberReady == .desiredNumberScheduled and (.updatedNumberScheduled // 0) == .desiredNumberScheduled))" &&
        api_matches $apps/deployments ".items | all($current and
            (.status.readyReplicas // 0) == .spec.replicas and (.status.updatedReplicas // 0) == .spec.replicas)"
}

# wait_until_healthy [HOSTS]
wait_until_healthy() {
    local count=${1:-3}
    eventually "all pods of $release to be ready" is_rolled_out
    eventually "$count guard pods" api_matches "$(pods_path guard)" ".items | map(select(ready)) | length == $count"
    poll_interval=4 eventually "$count hosts that are up" hosts_match "length == $count and all(.state == \"up\")"
    # Warnings are allowed, because all nodes share one disk.
    poll_interval=4 eventually "a cluster that is not degraded" pstorage status
}
