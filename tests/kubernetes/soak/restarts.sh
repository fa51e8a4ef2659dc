# Replacing pstorage's pods under a running PostgreSQL.

# Prints the reports of a power loss since a Unix time. The logs are read too, because events are rate-limited.
power_loss_reports() {
    pstorage event list --json --since "$1" >"$state/reports"
    kubectl -n $NAMESPACE logs -l "app.kubernetes.io/instance=$release,app.kubernetes.io/component=storage" \
        --tail=-1 --since-time="$(date -u -d "@$1" +%FT%TZ)" >>"$state/reports"
    grep -E 'lost power or crashed|crash or power loss' "$state/reports" || true
}

# expect_only_a_pause WHEN COMMAND...
expect_only_a_pause() {
    local when=$1 start before reports
    start_database
    start=$EPOCHSECONDS before=$(postgres_incarnation)
    "${@:2}"
    wait_until_healthy
    figure "$when: healthy again after $((EPOCHSECONDS - start)) s"
    check_database "$when"
    [[ $(postgres_incarnation) == "$before" ]] || die "$when: PostgreSQL has restarted"
    reports=$(power_loss_reports "$start")
    [[ -z $reports ]] || fail_later "$when: the storage reported a power loss: $reports"
}

# wait_until_replaced JSON_ARRAY_OF_UIDS
wait_until_replaced() {
    eventually "the old pods to end" api_matches "$(pods_path)" "[.items[].metadata.uid] | . - $1 == ."
}

delete_all_pods() {
    local old
    old=$(api "$(pods_path)" | jq -c '[.items[].metadata.uid]')
    kubectl -n $NAMESPACE delete pods -l "app.kubernetes.io/instance=$release" --wait=false "$@" >/dev/null
    wait_until_replaced "$old"
}

step_delete_pods() {
    expect_only_a_pause "deletion of all pods" delete_all_pods
    expect_only_a_pause "forced deletion of all pods" delete_all_pods --force --grace-period=0
}

# A watch sees every change of the storage pods, also one that polling would miss.
upgrade_all_pods() {
    local old policy watcher unready
    # The guard pods belong to the operator, not to a workload of the chart.
    old=$(api "$(pods_path)" | jq -c '[.items[].metadata | select(.ownerReferences[0].kind | IN("DaemonSet", "ReplicaSet")).uid]')
    # Each container has a pull policy, so changing it replaces the same pods as a new image would.
    policy=$(api "$(pods_path storage)" |
        jq -r 'if .items[0].spec.containers[0].imagePullPolicy == "Never" then "IfNotPresent" else "Never" end')
    : >"$state/upgrade.json"
    "$here/cluster.sh" api "$dir" "$(pods_path storage)&watch=true" --no-buffer --max-time 3600 >>"$state/upgrade.json" &
    watcher=$!
    eventually "the watch to start" test -s "$state/upgrade.json"
    upgrade_chart --set "imagePullPolicy=$policy"
    wait_until_replaced "$old"
    eventually "the upgrade to end" is_rolled_out
    kill $watcher || die "the watch of the storage pods ended before the upgrade"
    # The first three events list the existing pods.
    unready=$(jq -n "$READY"'[foreach inputs as $event ({};
            .[$event.object.metadata.uid] = ($event.type != "DELETED" and ($event.object | ready));
            3 - (map(select(.)) | length))] | .[2:] | max' "$state/upgrade.json")
    figure "most storage pods unready at a time: $unready"
    ((unready == 1)) || fail_later "the upgrade did not replace one storage pod at a time"
}

step_upgrade() { expect_only_a_pause "chart upgrade" upgrade_all_pods; }

# A drained node could be switched off at any time, so no other storage pod may stop.
step_delayed_upgrade() {
    local node events=/api/v1/events?fieldSelector=reason=UpgradeDelayed
    start_database
    node=$(nodes | tail -1)
    start_drain "$node"
    finish_drain "$node"
    kubectl -n $NAMESPACE rollout restart "ds/$release-storage"
    eventually "the event UpgradeDelayed" api_matches "$events" '.items | length > 0'
    figure "$(api "$events" | jq -r '.items[-1].message')"
    kubectl uncordon "$node"
    wait_until_healthy
    check_database "delayed upgrade"
    # A node that is only cordoned must not hold up a rollout, which in turn holds up that node's drain.
    kubectl cordon "$node"
    eventually "maintenance of $node" hosts_match 'any(.state == "maintenance")'
    kubectl -n $NAMESPACE rollout restart "ds/$release-storage"
    eventually "the rollout beside a cordoned node" is_rolled_out
    kubectl uncordon "$node"
    wait_until_healthy
}
