# Draining, losing and replacing nodes.

readonly MAINTENANCE_SECONDS=40
readonly SHORT_TIMERS=storage.maintenance=${MAINTENANCE_SECONDS}s,storage.replaceAfter=30s
readonly DELAY_EVENTS='/api/v1/events?fieldSelector=reason=DrainDelayed,type=Warning'
declare -A drain_pids

# Without --force, as administrators and upgrade tools run it.
start_drain() {
    "$here/cluster.sh" kubectl "$dir" drain "$1" --ignore-daemonsets --delete-emptydir-data &>"$state/drain-$1.log" &
    drain_pids[$1]=$!
}

has_any_drain_ended() {
    local node
    for node; do [[ -d /proc/${drain_pids[$node]} ]] || return 0; done
    return 1
}

finish_drain() {
    eventually "the drain of $1; see drain-$1.log" has_any_drain_ended "$1"
    wait "${drain_pids[$1]}" || die "the drain of $1 failed: $(tail -5 "$state/drain-$1.log")"
}

require_delayed() {
    ! has_any_drain_ended "$1" || die "the drain of $1 has ended, although the storage needs that node: $(tail -3 "$state/drain-$1.log")"
}

is_delay_reported() { api_matches "$DELAY_EVENTS,involvedObject.name=$1" '.items | length > 0'; }
is_drain_decided() { has_any_drain_ended "$1" || is_delay_reported "$1"; }

# Drains the two nodes without PostgreSQL at once. Sets `drained` and `delayed` to their names.
drain_two_nodes() {
    local pair
    mapfile -t pair < <(nodes | grep -vx "$(postgres_node)")
    kubectl delete events -A --field-selector reason=DrainDelayed >/dev/null
    start_drain "${pair[0]}"
    start_drain "${pair[1]}"
    eventually "one of two drains to end" has_any_drain_ended "${pair[@]}"
    drained=${pair[0]} delayed=${pair[1]}
    has_any_drain_ended "$drained" || drained=${pair[1]} delayed=${pair[0]}
    finish_drain "$drained"
    eventually "the event DrainDelayed on $delayed" is_drain_decided "$delayed"
    require_delayed "$delayed"
    figure "$delayed: $(api "$DELAY_EVENTS,involvedObject.name=$delayed" | jq -r '.items[-1].message')"
}

# Like an upgrade tool, it does not wait for the storage between two nodes.
step_drains() {
    local node start
    start_database
    for node in $(nodes); do
        start=$EPOCHREALTIME
        start_drain "$node"
        finish_drain "$node"
        figure "drain of $node: $(seconds_since "$start") s"
        check_database "drain of $node"
        kubectl uncordon "$node"
    done
    wait_until_healthy
}

step_node_loss() {
    local node start reports
    start_database
    node=$(postgres_node) start=$EPOCHSECONDS
    cluster power-off "$node"
    wait_for_commits
    report_target "next commit after the loss of a node" "$(longest_pause)" 45 s
    # Kubernetes by itself waits 300 s before it evicts the pods of a lost node.
    check_limit "outage after the loss of $node" "$(longest_pause)" 150 s
    check_database "loss of $node"
    cluster power-on "$node"
    wait_until_healthy
    check_database "return of $node"
    reports=$(power_loss_reports "$start")
    [[ $reports ]] || fail_later "no event or log reports this power loss, so delete-pods and upgrade could have missed one too"
}

step_two_drains() {
    local drained delayed start
    start_database
    drain_two_nodes
    cluster power-off "$drained"
    # This takes at least 30 s, in which another pod can become the operator and decide again.
    wait_for_commits 300
    check_database "$drained drained and off"
    require_delayed "$delayed"
    start=$EPOCHREALTIME
    cluster power-on "$drained"
    kubectl uncordon "$drained"
    finish_drain "$delayed"
    figure "from the return of $drained to the end of the second drain: $(seconds_since "$start") s"
    # If that drain has ended too early, the writes stop now.
    cluster power-off "$delayed"
    check_database "$delayed drained and off"
    cluster power-on "$delayed"
    kubectl uncordon "$delayed"
    wait_until_healthy
}

step_override() {
    local drained delayed
    start_database
    drain_two_nodes
    kubectl annotate node "$delayed" pstorage/allow-drain=true
    finish_drain "$delayed"
    kubectl uncordon "$drained" "$delayed"
    kubectl annotate node "$delayed" pstorage/allow-drain-
    wait_until_healthy
    check_database "overridden delay"
}

# Karpenter deletes a pod at once if its grace period is longer than that of its node.
step_early_deletion() {
    local drained delayed pod
    start_database
    drain_two_nodes
    kubectl taint node "$delayed" karpenter.sh/disrupted:NoSchedule
    pod=$(api "$(pods_path storage)" | jq -er --arg node "$delayed" '.items[] | select(.spec.nodeName == $node).metadata.name')
    kubectl -n $NAMESPACE delete pod "$pod" --wait=false
    wait_for_commits 200
    api_matches "/api/v1/namespaces/$NAMESPACE/pods/$pod" '.status.containerStatuses[0].state.running' ||
        die "the storage pod of $delayed has stopped before its drain was allowed"
    kubectl uncordon "$drained"
    finish_drain "$delayed"
    eventually "the pod $pod to end" api_matches "$(pods_path storage)" ".items | all(.metadata.name != \"$pod\")"
    kubectl taint node "$delayed" karpenter.sh/disrupted-
    kubectl uncordon "$delayed"
    wait_until_healthy
    check_database "early deletion of a storage pod"
}

# This replaces no pod after the step `rebuild`, which installs with the same values.
shorten_timers() {
    upgrade_chart --set "$SHORT_TIMERS"
    wait_until_healthy
}

step_maintenance() {
    local node start
    shorten_timers
    node=$(nodes | tail -1) start=$SECONDS
    kubectl cordon "$node"
    eventually "maintenance of $node" hosts_match "map(select(.state == \"maintenance\").name) == [\"$node\"]"
    poll_interval=5 eventually "the maintenance to expire" hosts_match 'all(.state == "up")'
    figure "maintenance of $MAINTENANCE_SECONDS s ended $((SECONDS - start)) s after the cordon"
    ((SECONDS - start >= MAINTENANCE_SECONDS)) || fail_later "the maintenance ended early"
    sleep 10
    hosts_match 'all(.state == "up")' >/dev/null || fail_later "the same cordon started maintenance again"
    kubectl uncordon "$node"
    wait_until_healthy
}

step_replace_node() {
    local old new start
    shorten_timers
    start_database
    old=$(nodes | grep -vx "$(postgres_node)" | tail -1) start=$EPOCHREALTIME
    cluster power-off "$old"
    kubectl delete node "$old"
    new=$(cluster add-node)
    label_zones
    poll_interval=5 eventually "$new to replace $old" hosts_match \
        "all(.name != \"$old\") and any(.name == \"$new\" and .used > 0 and any(.metadata_servers[]; .voter))"
    wait_until_healthy
    figure "from the deletion of $old to a healthy cluster with $new: $(seconds_since "$start") s"
    check_database "replacement of $old"
}

# A provider can delete a failed node before the failover has begun.
step_deleted_node() {
    local node
    shorten_timers
    start_database
    node=$(postgres_node)
    cluster power-off "$node"
    kubectl delete node "$node"
    cluster add-node
    label_zones
    wait_for_commits
    # Kubernetes by itself waits 360 s for the node to report an unmount.
    check_limit "outage after the deletion of $node" "$(longest_pause)" 240 s
    check_database "deletion of $node"
    wait_until_healthy
}

has_controllers_on_nodes() {
    api_matches "$(pods_path controller)" ".items | length == 2 and all(ready) and (map(.spec.nodeName) | unique | length == $1)"
}

# With this policy, cordons put both controllers on one node, as an installation on one node does.
step_controllers() {
    local others
    mapfile -t others < <(nodes | tail -2)
    kubectl cordon "${others[@]}"
    upgrade_chart --set controller.nodeTaintsPolicy=Honor
    eventually "both controllers on one node" has_controllers_on_nodes 1
    eventually "the operator to see the cordons" hosts_match 'any(.state == "maintenance")'
    kubectl uncordon "${others[@]}"
    eventually "the controllers on separate nodes" has_controllers_on_nodes 2
    upgrade_chart --set controller.nodeTaintsPolicy=Ignore
    wait_until_healthy
}
