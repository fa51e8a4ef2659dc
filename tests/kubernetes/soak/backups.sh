# Backups that the values declare, and the guides' commands in the image.

readonly S3_ADDRESS=$CONTROL_ADDRESS:9000 S3_USER=soak S3_PASSWORD=not-a-secret
readonly BACKUP_VALUES=(--set "backups.targets.offsite.location=s3:http://$S3_ADDRESS/backups"
    --set backups.targets.offsite.secret=offsite,backups.schedules.daily.every=1d,backups.schedules.daily.keep=7d)

# MinIO runs on the control plane's machine, where its data outlasts a rebuild.
start_s3_server() {
    local program=${PSTORAGE_MINIO:-$repository/target/s3-servers/bin/minio}
    [[ -x $program ]] || die "$program is missing; run this test through \`cargo xtask soak\`, or set PSTORAGE_MINIO"
    cp --no-clobber "$program" "$dir/control/lib/minio"
    mkdir -p "$dir/control/lib/s3/backups"
    cluster run control env MINIO_ROOT_USER=$S3_USER MINIO_ROOT_PASSWORD=$S3_PASSWORD MINIO_BROWSER=off MINIO_UPDATE=off HOME=/var/lib \
        setsid --fork /var/lib/minio server --address "$S3_ADDRESS" /var/lib/s3 </dev/null &>>"$dir/control/log/minio.log"
    eventually "MinIO to start" cluster client curl --silent --fail "http://$S3_ADDRESS/minio/health/ready"
}

create_backup_secret() {
    kubectl -n $NAMESPACE create secret generic offsite --from-literal=password=a-long-password \
        --from-literal=AWS_ACCESS_KEY_ID=$S3_USER --from-literal=AWS_SECRET_ACCESS_KEY=$S3_PASSWORD
}

# Prints the commands of a guide, with the hidden ones that prepare them. tests/e2e/tests/servers/manual/page.rs describes the marks.
commands_of() {
    awk '/^<!-- not run/ { skip = 1 }
        /^<!-- run: .* -->$/ { print substr($0, 11, length($0) - 14) }
        /^```/ { language = substr($0, 4); if (language == "") skip = 0; next }
        !skip && language == "sh"
        !skip && language == "console" && /^\$ / { print substr($0, 3) }' "$repository/docs/guide/$1.md"
}

# A mount, QEMU's tools and a second cluster are not in the pod. Nor can it stop its servers by command.
step_guides() {
    local node pod mds=/data/var/lib/pstorage/clusters/$release/mds
    node=$(nodes | head -1)
    pod=$(api "$(pods_path storage)" | jq -r --arg node "$node" '.items[] | select(.spec.nodeName == $node).metadata.name')
    in_pod() { kubectl -n $NAMESPACE exec "$pod" -- sh -ec "cd /tmp; $1"; }
    in_pod 'pstorage volume create vm1 --size 64M; pstorage volume create debian --size 64M; pstorage volume snapshot vm1@tuesday'
    in_pod "$(commands_of snapshots | grep -vE 'qemu|qcow2|nbdinfo|ssh|/images|volume diff')"
    # All nodes run schedules, but only this one has the directory.
    in_pod "$(commands_of backups)"
    in_pod "mkdir /backup; $(commands_of disaster-recovery | grep -E '^pstorage metadata (backup|verify|lost)')"
    in_pod 'pstorage backup schedule run hourly; for name in hourly files; do pstorage backup schedule remove $name --yes; done
        pstorage backup target remove offsite --yes'

    kubectl annotate node "$node" pstorage/stop-servers=true
    eventually "the event StorageStopped" has_event StorageStopped
    eventually "the advice for a node that is down" is_advice_for_pods
    in_pod "pstorage metadata rebuild -r $mds"
    kubectl annotate node "$node" pstorage/stop-servers-
    wait_until_healthy
}

is_advice_for_pods() {
    local output
    output=$(pstorage status) || true
    echo "$output"
    [[ $output == *"kubectl get pods"* && $output != *"pstorage service"* && $output != *"token create"* ]]
}

are_claims_recorded() {
    local count
    count=$(api /api/v1/persistentvolumes | jq '.items | length')
    pstorage csi print-volumes --json | jq -e ".items | length == $count"
}

record_claims() { eventually "the controller to record the claims" are_claims_recorded; }

destroy_everything() {
    local all node
    mapfile -t all < <(nodes)
    for node in "${all[@]}"; do cluster power-off "$node"; done
    cluster rebuild
    for node in "${all[@]}"; do cluster power-on "$node" --empty-disk; done
}

# Only the values and the Secrets are carried over.
step_restore() {
    local old command_limit=$patience
    start_database
    create_claim ordinary ReadWriteOnce
    create_claim shared ReadWriteMany
    fill_claims ordinary shared
    record_claims
    start_s3_server
    upgrade_chart "${BACKUP_VALUES[@]}"
    eventually "an event about the missing Secret" has_event BackupProblem 'the Secret `offsite` is missing'
    create_backup_secret
    eventually "the schedule" has_event BackupConfigured 'schedule `daily`'
    api_matches "/api/v1/namespaces/$NAMESPACE/secrets/$release-backup-targets" .data.offsite || fail_later "the controller lacks the target"
    stop_writer
    pstorage backup schedule run daily
    old=$(api "/api/v1/namespaces/$NAMESPACE/configmaps/$release-state" | jq -r '.data["cluster-id"]')
    encryption_secret >"$state/encryption-secret.json"

    destroy_everything
    label_zones
    start_s3_server
    kubectl create namespace $NAMESPACE
    kubectl create -f "$state/encryption-secret.json"
    create_backup_secret
    install_chart "${BACKUP_VALUES[@]}"
    wait_until_healthy
    eventually "the schedule" has_event BackupConfigured 'schedule `daily`'
    pstorage backup restore --all --definitions --from-cluster "$old" --yes
    pstorage csi print-volumes --claims | kubectl apply -f -
    verify_claims ordinary shared
    start_database
    check_database "restore from S3"
}
