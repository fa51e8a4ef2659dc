# Backups that the values declare, and the guides' commands in the image.

readonly S3_PORT=9000 S3_USER=soak S3_PASSWORD=not-a-secret

write_backup_values() {
    cat >"$state/backups.yaml" <<END
backups:
  targets:
    offsite: {location: "s3:http://$CONTROL_HOST:$S3_PORT/backups", secret: offsite}
  schedules:
    daily: {every: 1d, keep: 7d}
  restore: {enabled: true}
END
}

# MinIO runs on the control plane's machine, where its data outlasts a rebuild.
start_s3_server() {
    local program=${PSTORAGE_MINIO:-$repository/target/s3-servers/bin/minio}
    [[ -x $program ]] || die "$program is missing; run this test through \`cargo xtask soak\`, or set PSTORAGE_MINIO"
    cp --no-clobber "$program" "$dir/control/lib/minio"
    mkdir -p "$dir/control/lib/s3/backups"
    cluster run control env MINIO_ROOT_USER=$S3_USER MINIO_ROOT_PASSWORD=$S3_PASSWORD MINIO_BROWSER=off MINIO_UPDATE=off HOME=/var/lib \
        setsid --fork /var/lib/minio server --address "$CONTROL_HOST:$S3_PORT" /var/lib/s3 </dev/null &>>"$dir/control/log/minio.log"
    eventually "MinIO to start" cluster client curl --silent --fail "http://$CONTROL_HOST:$S3_PORT/minio/health/ready"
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

# A claim that is deleted between two runs of the schedule still has a backup.
back_up_and_delete_a_claim() {
    create_claim deleted ReadWriteMany
    fill_claims deleted
    deleted_volume=$(volume_of deleted)
    pstorage backup schedule run daily
    pstorage backup list | grep -F "$deleted_volume" || die "the claim that is to be deleted has no backup"
    kubectl delete pvc deleted --timeout "${patience}s"
    eventually "the deletion of $deleted_volume" api_matches /api/v1/persistentvolumes \
        ".items | all(.metadata.name != \"$deleted_volume\")"
}

# Only the values and the Secrets are carried over. As with GitOps, the values stay the same, and the workloads are deployed at once.
step_restore() {
    local start deleted_volume command_limit=$patience
    start_database
    fill_each_kind_of_claim
    start_s3_server
    write_backup_values
    upgrade_chart --values "$state/backups.yaml"
    eventually "an event about the missing Secret" has_event BackupProblem 'the Secret `offsite` is missing'
    eventually "the running cluster to skip the restore" has_event RestoreSkipped 'already has claims'
    create_backup_secret
    eventually "the schedule" has_event BackupConfigured 'schedule `daily`'
    api_matches "/api/v1/namespaces/$NAMESPACE/secrets/$release-backup-targets" .data.offsite || fail_later "the controller lacks the target"
    back_up_and_delete_a_claim
    record_claims
    stop_writer
    pstorage backup schedule run daily
    encryption_secret >"$state/encryption-secret.json"

    destroy_everything
    label_zones
    start_s3_server
    kubectl create namespace $NAMESPACE
    kubectl create -f "$state/encryption-secret.json"
    install_chart --values "$state/backups.yaml"
    create_each_kind_of_claim
    start_postgres
    # Without the target's Secret, the restore cannot begin.
    eventually "the claims to wait for the restore" has_event ProvisioningFailed '`backups.restore`'
    start=$EPOCHREALTIME
    create_backup_secret
    eventually "the end of the restore" has_event RestoreFinished
    verify_claims "${CLAIMS[@]}"
    figure "from the target's Secret to the old data: $(seconds_since "$start") s"
    start_database
    check_database "restore from S3"
    api_matches /api/v1/persistentvolumes '.items | all(.metadata.labels["pstorage/restored"] and .status.phase == "Bound")' ||
        fail_later "a claim has got a new volume, or a deleted one has come back"
    if pstorage fs ls /kubernetes | grep -F "$deleted_volume"; then fail_later "the data of a deleted claim has been restored"; fi
    create_claim new ReadWriteMany
    fill_claims new
    eventually "the schedule" has_event BackupConfigured 'schedule `daily`'
    eventually "the new cluster's own backups" has_own_backups
}

has_own_backups() { pstorage backup list --from-cluster self | grep k8s-pvc; }
