# Many claims at once, and a cluster without free space.

count_volumes() { api /api/v1/persistentvolumes | jq '.items | length'; }

step_many_claims() {
    local number before start=$EPOCHREALTIME claims=()
    before=$(count_volumes)
    kubectl apply --validate=false -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: small}
provisioner: csi.pstorage
parameters: {csi.storage.k8s.io/fstype: ext4}
END
    for number in {1..30}; do
        claim_size=16Mi create_claim "many-$number" ReadWriteOnce small
        claims+=("many-$number")
    done
    for number in {31..40}; do
        create_claim "many-$number" ReadWriteMany
        claims+=("many-$number")
    done
    fill_claims "${claims[@]}"
    figure "${#claims[@]} claims created and written: $(seconds_since "$start") s"
    verify_claims "${claims[@]}"
    kubectl delete pvc "${claims[@]}" --wait=false >/dev/null
    eventually "the deletion of the volumes" api_matches /api/v1/persistentvolumes ".items | length == $before"
    wait_until_healthy
}

has_capacity() {
    api_matches /apis/storage.k8s.io/v1/csistoragecapacities \
        ".items | any(.storageClassName == \"$release\" and (.capacity // \"0\") != \"0\")"
}

has_no_capacity() { ! has_capacity; }

# A release with one small disk is filled. Its users learn of it, and can free the space with kubectl alone.
step_full_cluster() {
    local release=tiny node disk volume
    node=$(nodes | tail -1)
    disk=$(cluster add-disk 2G)
    install_chart --set "storage.port=2630,storageClass.default=false,storage.disks={$disk},controller.replicas=1,dashboard.enabled=false" \
        --set "storage.nodeSelector.kubernetes\.io/hostname=$node"
    create_claim kept ReadWriteOnce $release
    fill_claims kept
    claim_size=4Gi create_claim greedy ReadWriteOnce $release
    start_pod greedy "$node" 'yes | dd of=/greedy/data bs=1M iflag=fullblock oflag=direct' greedy
    eventually "the event StorageFull" has_event StorageFull
    eventually "the scheduler to learn that no space is left" has_no_capacity
    volume=$(volume_of greedy)
    kubectl delete pod/greedy pvc/greedy --timeout "${patience}s"
    eventually "the deletion of $volume" api_matches /api/v1/persistentvolumes ".items | all(.metadata.name != \"$volume\")"
    eventually "free space" has_capacity
    verify_claims kept
    fill_claims kept
    volume=$(volume_of kept)
    kubectl delete pvc kept --timeout "${patience}s"
    eventually "the deletion of $volume" api_matches /api/v1/persistentvolumes ".items | all(.metadata.name != \"$volume\")"
    uninstall_chart
}
