# Installing the chart again over the disks of an earlier installation.

readonly CLAIMS=(ordinary shared encrypted)

create_each_kind_of_claim() {
    kubectl apply --validate=false -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: encrypted}
provisioner: csi.pstorage
parameters: {encryptionKey: default}
END
    create_claim ordinary ReadWriteOnce
    create_claim shared ReadWriteMany
    create_claim encrypted ReadWriteOnce encrypted
}

fill_each_kind_of_claim() {
    local volume
    create_each_kind_of_claim
    fill_claims "${CLAIMS[@]}"
    volume=k8s-$(volume_of encrypted)
    pstorage volume list --json | jq -e "any(.. | objects; .name == \"$volume\" and .encryption_key == \"default\")" >/dev/null ||
        die "the volume $volume is not encrypted"
}

encryption_secret() {
    api "/api/v1/namespaces/$NAMESPACE/secrets/$release-encryption-keys" |
        jq '{apiVersion, kind, data, metadata: (.metadata | {name, namespace})}'
}

step_reinstall() {
    local secret start
    start_database
    fill_each_kind_of_claim
    secret=$(encryption_secret)
    stop_writer
    kubectl delete statefulset postgres
    eventually "all volumes to detach" api_matches /apis/storage.k8s.io/v1/volumeattachments '.items == []'
    uninstall_chart
    [[ $(encryption_secret) == "$secret" ]] || die "uninstalling deleted or changed the encryption Secret"
    start=$EPOCHREALTIME
    install_chart
    wait_until_healthy
    [[ $(encryption_secret) == "$secret" ]] || die "installing again changed the encryption Secret"
    verify_claims "${CLAIMS[@]}"
    figure "from helm install to the old data: $(seconds_since "$start") s"
    start_database
    check_database "second installation"
}

# PostgreSQL is writing when all nodes lose power. Only the copy of the encryption Secret is carried over.
step_rebuild() {
    local start
    start_database
    fill_each_kind_of_claim
    encryption_secret >"$state/encryption-secret.json"
    cluster rebuild
    stop_writer
    api_matches /api/v1/persistentvolumes '.items == []' || die "etcd was not wiped"
    label_zones
    kubectl create namespace $NAMESPACE
    kubectl create -f "$state/encryption-secret.json"
    start=$EPOCHREALTIME
    install_chart --set "$SHORT_TIMERS"
    wait_until_healthy
    pstorage csi print-volumes --claims >"$state/volumes.yaml"
    kubectl apply -f "$state/volumes.yaml"
    verify_claims "${CLAIMS[@]}"
    figure "from helm install to the old data: $(seconds_since "$start") s"
    start_database
    check_database "rebuilt Kubernetes"
}

step_new_addresses() {
    local node
    start_database
    for node in $(nodes); do cluster power-off "$node"; done
    for node in $(nodes); do cluster power-on "$node" --new-address; done
    check_database "power cut, and new addresses"
    wait_until_healthy
}

# The host is not `up` until its lost disk has been removed.
step_reinstall_node() {
    local node
    start_database
    node=$(nodes | grep -vx "$(postgres_node)" | tail -1)
    cluster power-off "$node"
    cluster power-on "$node" --empty-disk
    wait_until_healthy
    check_database "reinstallation of $node"
}
