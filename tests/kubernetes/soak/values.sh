# Changing the chart's values under a running PostgreSQL. docs/reference/chart-values.md says what each change does.

# Helm stores a revision before it changes any object.
revision() { helm status "$release" -o json | jq .version; }

# expect_refusal TEXT OPTIONS...
expect_refusal() {
    local before output
    before=$(revision)
    if output=$(upgrade_chart "${@:2}" 2>&1); then die "the upgrade with ${*:2} was not refused"; fi
    [[ $output == *"nothing has changed"*"$1"* ]] || die "the refusal of ${*:2} does not name $1: $output"
    [[ $(revision) == "$before" ]] || die "the upgrade with ${*:2} has begun before it failed"
}

step_refusals() {
    local node elsewhere='{"matchExpressions": [{"key": "absent", "operator": "Exists"}]}'
    start_database
    create_claim shared ReadWriteMany
    eventually "the volume of the claim shared" volume_of shared
    expect_refusal '`storage.nodeSelector`' --set-string storage.nodeSelector.storage=yes
    expect_refusal '`storage.affinity`' \
        --set-json "storage.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms=[$elsewhere]"
    expect_refusal '`storage.dataDir`' --set storage.dataDir=/var/lib/other
    expect_refusal '`storage.port`' --set storage.port=2610
    expect_refusal '`cluster`' --set cluster=other
    expect_refusal '`prefix`' --set prefix=other
    expect_refusal '`driverName`' --set driverName=other.csi.pstorage
    expect_refusal '`directories`' --set directories=false
    expect_refusal '`encryptionSecret`' --set encryptionSecret=other
    expect_refusal '`parameters`' --set-json 'storageClass.parameters={"tier": "1"}'
    expect_refusal '`reclaimPolicy`' --set storageClass.reclaimPolicy=Retain
    expect_refusal '`volumeBindingMode`' --set storageClass.volumeBindingMode=Immediate
    node=$(nodes | tail -1)
    kubectl taint node "$node" example.org/unknown:NoSchedule
    eventually "the event StorageNodeTainted" has_event StorageNodeTainted storage.drainTaints
    upgrade_chart --dry-run=server || fail_later "a taint prevents an upgrade that changes nothing"
    kubectl taint node "$node" example.org/unknown-
    check_database "refused upgrades"
}

# as_storage_account ARGUMENTS... changes nothing.
as_storage_account() { kubectl -n $NAMESPACE --as "system:serviceaccount:$NAMESPACE:$release-storage" "$@" --dry-run=server; }

create_changed_guard() {
    api "/api/v1/namespaces/$NAMESPACE/podtemplates/$release-guard" |
        jq "{apiVersion: \"v1\", kind: \"Pod\", metadata: {name: \"trial\"}, spec: (.template.spec | $1)}" |
        as_storage_account create --validate=false -f -
}

expect_denial() {
    local output
    if output=$("$@" 2>&1) || [[ $output != *ValidatingAdmissionPolicy* ]]; then fail_later "the policy allows $*: $output"; fi
}

step_admission() {
    local change pod
    create_changed_guard .
    for change in '.volumes = [{name: "a", hostPath: {path: "/srv"}}]' '.automountServiceAccountToken = true' '.hostPID = true' \
        '.containers[0].securityContext = {privileged: true}' '.securityContext = {}' \
        '.containers[0].envFrom = [{secretRef: {name: "a"}}]'; do
        expect_denial create_changed_guard "$change"
    done
    pod=$(api "$(pods_path storage)" | jq -r '.items[0].metadata.name')
    expect_denial as_storage_account set image "pod/$pod" storage=localhost/busybox:test
    expect_denial as_storage_account create secret generic trial --type=example.org/other
}

change_storage_pods() { kubectl -n $NAMESPACE patch "ds/$release-storage" --patch "{\"spec\": {\"template\": {\"spec\": $1}}}"; }
storage_pod_ids() { api "$(pods_path storage)" | jq -c '[.items[].metadata.uid] | sort'; }

# hold_and_undo VALUE WRONG_SPEC RIGHT_SPEC [COMMAND_BEFORE_UNDO]
hold_and_undo() {
    local before
    before=$(storage_pod_ids)
    change_storage_pods "$2"
    eventually "the event UpgradeRefused" has_event UpgradeRefused "$1"
    wait_for_commits 100
    api_matches "$(pods_path storage)" '.items | all(.metadata.deletionGracePeriodSeconds // infinite > 300 * 86400)' ||
        fail_later "Kubernetes would soon kill a storage pod that waits for a correction"
    [[ $(storage_pod_ids) == "$before" ]] || die "a storage pod has stopped after a change of $1"
    ${4:-}
    change_storage_pods "$3"
}

# The pod that follows has the wrong directory, and must not join as an empty node.
give_way_to_wrong_directory() {
    local node
    node=$(api "$(pods_path storage)" | jq -er 'first(.items[] | select(.metadata.deletionTimestamp)).spec.nodeName')
    kubectl annotate node "$node" pstorage/stop-servers=true
    eventually "the new pod to refuse the directory" has_event StorageProblem 'Set `storage.dataDir`'
    kubectl annotate node "$node" pstorage/stop-servers-
}

# Tools such as Argo CD render the chart without the cluster, so its checks see nothing.
step_gitops() {
    local data='{"volumes": [{"name": "data", "hostPath": {"path": "PATH"}}]}'
    expect_only_a_pause "a wrong selector and its correction" keep_majority hold_and_undo storage.nodeSelector \
        '{"nodeSelector": {"storage": "yes"}}' '{"nodeSelector": null}'
    expect_only_a_pause "a wrong data directory and its correction" hold_and_undo storage.dataDir \
        "${data/PATH//var/lib/other}" "${data/PATH//var/lib/pstorage-kubernetes/$release}" give_way_to_wrong_directory
}

# Runs a command that replaces the storage pods, and checks that two of them are ready throughout.
keep_majority() {
    local watcher fewest
    : >"$state/pods.json"
    "$here/cluster.sh" api "$dir" "$(pods_path storage)&watch=true" --no-buffer --max-time 3600 >>"$state/pods.json" &
    watcher=$!
    eventually "the watch to start" test -s "$state/pods.json"
    "$@"
    wait_until_healthy
    kill $watcher || die "the watch of the storage pods ended early"
    # A pod that has been deleted still serves until its container ends. The first three events list the existing pods.
    fewest=$(jq -n '[foreach inputs as $event ({};
            .[$event.object.metadata.uid] = ($event.type != "DELETED" and any($event.object.status.containerStatuses[]?; .ready));
            map(select(.)) | length)] | .[2:] | min' "$state/pods.json")
    ((fewest >= 2)) || fail_later "only $fewest storage pods were ready at one time"
}

# change_values NAME=JSON...
change_values() {
    local setting options=()
    for setting; do options+=(--set-json "$setting"); done
    expect_only_a_pause "a change of ${*%%=*}" keep_majority upgrade_chart "${options[@]}"
}

dashboard_status() {
    local address
    address=$(api "$(pods_path dashboard)" | jq -er "$READY"' first(.items[] | select(ready)).status.podIP')
    if [[ $address == *:* ]]; then address=[$address]; fi
    api "/api/v1/namespaces/$NAMESPACE/secrets/$release-access" | jq '{password: (.data.password | @base64d)}' |
        cluster client curl --silent --output /dev/null --write-out '%{http_code}' --json @- "$@" "http://$address:2520/api/v1/session"
}

# The xtask test `every_value_of_the_storage_pods_is_changed_in_the_soak` keeps this list complete.
step_values() {
    local node each disk version
    node=$(nodes | tail -1)
    version=$(sed -n 's/^appVersion: //p' "$chart/Chart.yaml")
    # Nodes that join later need the other name too, so the tag is changed back below.
    for each in $(nodes); do
        cluster run "$each" ctr --namespace k8s.io images tag --force "localhost/pstorage:$version" localhost/renamed:other
    done
    kubectl -n $NAMESPACE get secret "$release-encryption-keys" -o json | jq '{apiVersion, kind, data, metadata: {name: "copy"}}' |
        kubectl -n $NAMESPACE apply -f -
    change_values 'image.repository="localhost/renamed"' 'image.tag="other"' 'image.digest=""' 'imagePullPolicy="Never"' \
        'imagePullSecrets=[{"name": "absent"}]' 'encryptionSecret="copy"' 'storageClass.name="renamed"' 'storageClass.enabled=true' \
        'storage.disks=["/var/lib/disk"]' "storage.nodeDisks={\"$node\": [\"/var/lib/disk\", \"/var/tmp/doubtful\"]}" \
        'storage.keepFree=1' 'storage.createCluster=false' "storage.network=\"$NODE_RANGE\"" \
        'storage.maintenance="20m"' 'storage.replaceAfter="30s"' 'storage.drainTaints=["example.org/upgrade"]' \
        'storage.nodeSelector={"kubernetes.io/os": "linux"}' 'storage.affinity={"podAntiAffinity": {}}' \
        'storage.tolerations=[{"key": "example.org/dedicated", "operator": "Exists"}]' \
        'storage.podAnnotations={"changed": "yes"}' 'storage.podLabels={"changed": "yes"}' \
        'storage.resources={"limits": {"memory": "2Gi"}}' 'storage.volumes=[{"name": "extra", "emptyDir": {}}]' \
        'storage.volumeMounts=[{"name": "extra", "mountPath": "/extra"}]' \
        'dashboard.ingress={"enabled": true, "host": "storage.example.org"}' 'dashboard.requireLogin=true' \
        'networkPolicy={"enabled": true, "from": [{"podSelector": {}}]}'
    has_event StorageDiskDoubtful /var/tmp/doubtful || fail_later "no event questions the disk in /var/tmp"
    [[ $(dashboard_status -H 'X-Forwarded-Proto: https') == 200 ]] || fail_later "a login through the Ingress fails"
    [[ $(dashboard_status) == 403 ]] || fail_later "the dashboard accepts a login without TLS"

    expect_refusal /var/tmp/doubtful --set-json "storage.nodeDisks.$node=[\"/var/lib/disk\"]"
    disk=$(cluster run "$node" jq .id /var/tmp/doubtful/cs.json)
    command_limit=$patience pstorage disk remove "$disk" --yes
    eventually "the pod to release the disk" upgrade_chart --dry-run=server --set-json "storage.nodeDisks.$node=[\"/var/lib/disk\"]"
    change_values "storage.nodeDisks.$node=[\"/var/lib/disk\"]" 'image.repository="localhost/pstorage"' 'image.tag=""' \
        'encryptionSecret=""' 'storageClass.name=""'
}

evict_guard() {
    api "/api/v1/namespaces/$NAMESPACE/pods/$release-guard-$1/eviction" --header 'Content-Type: application/json' \
        --data "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$release-guard-$1\"}}"
}

# As in an update of an EKS node group, all old nodes get a taint, and each is cordoned only after its evictions. Nothing but the guard
# waits for the storage.
step_replace_pool() {
    local old node new start=$EPOCHREALTIME
    upgrade_chart --set storage.replaceAfter=30s
    wait_until_healthy
    start_database
    mapfile -t old < <(nodes)
    kubectl taint node "${old[@]}" eks.amazonaws.com/nodegroup=unschedulable:NoSchedule
    for node in "${old[@]}"; do
        new=$(cluster add-node)
        label_zones
        eventually "the eviction of the guard of $node" evict_guard "$node"
        start_drain "$node"
        finish_drain "$node"
        cluster power-off "$node"
        kubectl delete node "$node"
        wait_for_commits
        # Kubernetes by itself waits 360 s for an unmount that the node has not reported.
        check_limit "outage after the deletion of $node" "$(longest_pause)" 240 s
        check_database "$node replaced by $new"
    done
    wait_until_healthy
    figure "replacement of all nodes: $(seconds_since "$start") s"
    check_database "replacement of all nodes"
}
