# Installing the chart, and what must work right afterwards.

# The commit of release 0.4.
readonly EARLIER_RELEASE=7e85a855

# Fails before anything slow has started.
find_images() {
    find_sidecar_images
    image=${PSTORAGE_IMAGE:-$(cd "$repository" && cargo xtask image --quick | tail -1)}
    [[ -f $image ]] || die "$image does not exist; set PSTORAGE_IMAGE to an archive from \`cargo xtask image\`"
}

find_sidecar_images() {
    if [[ ! -d ${PSTORAGE_SIDECAR_IMAGES:-} ]] || ! compgen -G "$PSTORAGE_SIDECAR_IMAGES/*.tar" >/dev/null; then
        die "the test cluster reaches no registry. Save each of these images with \`docker save -o NAME.tar IMAGE\`,
and set PSTORAGE_SIDECAR_IMAGES to the directory of the archives:
$(grep -ohE 'registry\.k8s\.io/[^" ]+' "$repository"/package/helm/*/values.yaml | sort -u)"
    fi
}

step_images() {
    local present needed name
    cluster load "$image" "$PSTORAGE_SIDECAR_IMAGES"/*.tar
    present=$(cluster run "$(nodes | tail -1)" ctr --namespace k8s.io images list --quiet)
    needed=$(helm template "$release" "$chart" | grep -oP '^[ -]*image: "?\K[^" ]+')
    for name in $needed; do
        grep -qxF "$name" <<<"$present" || die "the chart needs the image $name; add its archive to $PSTORAGE_SIDECAR_IMAGES"
    done
}

# Prints the values that the guide prescribes for this kind of cluster.
cluster_values() {
    if [[ $KUBELET_DIR != /var/lib/kubelet ]]; then echo "node: {kubeletDir: $KUBELET_DIR}"; fi
    if [[ $IP_VERSION == 6 ]]; then printf '%s\n' 'dashboard: {listen: "[::]"}' 'controller: {metrics: "[::]:2540"}'; fi
    # All nodes share the disk of this host, which may have less free space than the default reserve.
    echo 'storage: {keepFree: 2}'
}

install_chart() {
    cluster_values >"$state/values.yaml"
    helm install "$release" "$chart" --create-namespace --values "$state/values.yaml" "$@" >"$state/notes-$release.txt"
}

upgrade_chart() { helm upgrade "$release" "$chart" --reuse-values "$@" >/dev/null; }

uninstall_chart() {
    helm uninstall "$release"
    # Helm leaves the pod of `helm test`.
    eventually "the pods of $release to end" api_matches "$(pods_path)" '.items | all(.metadata.annotations["helm.sh/hook"])'
}

label_zones() {
    local node
    for node in $(nodes); do kubectl label --overwrite node "$node" "topology.kubernetes.io/zone=zone-${node#node}"; done
}

step_install() {
    label_zones
    local start=$EPOCHREALTIME
    install_chart
    create_claim ordinary ReadWriteOnce
    fill_claims ordinary
    report_target "from helm install to a written claim" "$(seconds_since "$start")" 120 s
    wait_until_healthy
    figure "from helm install to a healthy cluster: $(seconds_since "$start") s"
}

step_status() {
    local volume
    volume=$(volume_of ordinary)
    pstorage status
    pstorage volume list | tee "$state/volumes.txt"
    grep -q "$volume.*default/ordinary" "$state/volumes.txt" || fail_later "volume list does not show the claim default/ordinary"
}

step_helm_test() { helm test "$release" --timeout "${patience}s" | grep -E '^Phase: +Succeeded'; }

step_capacity() { eventually "a CSIStorageCapacity with free space" has_capacity; }

step_zones() {
    eventually "each host's zone in its location" hosts_match \
        'length == 3 and all((.name | sub("node"; "zone-")) as $zone | .location | contains($zone))'
    pstorage host list
}

step_second_release() {
    local release=second size=$((8 << 30)) disk volume
    disk=$(cluster add-disk $size)
    install_chart --set "storage.port=2610,storageClass.default=false,storage.disks={$disk}" \
        --set "storage.nodeSelector.kubernetes\.io/hostname=$(nodes | tail -1)"
    create_claim second ReadWriteOnce second
    fill_claims second
    wait_until_healthy 1
    hosts_match ".[0].capacity | . > $size / 2 and . <= $size" || die "the second release does not have the capacity of $disk"
    volume=$(volume_of second)
    pstorage volume list | grep "$volume" || die "the second release does not have the volume of its claim"
    # The new pod must find its disk without reading the claim's device, which waits for that disk.
    start_pod holder "$(nodes | tail -1)" 'until rm /stop; do date >/second/time; sync /second/time; sleep 1; done' second
    eventually "the pod holder to run" api_matches /api/v1/namespaces/default/pods/holder ready
    delete_all_pods
    wait_until_healthy 1
    kubectl exec holder -- touch /stop
    finish_pod holder
    verify_claims second ordinary
    kubectl delete pvc second --timeout "${patience}s"
    eventually "the deletion of $volume" api_matches /api/v1/persistentvolumes ".items | all(.metadata.name != \"$volume\")"
    uninstall_chart
    release=pstorage
    wait_until_healthy
}

# The storage pods have a grace period of a year, which must not delay this.
step_delete_namespace() {
    local start=$EPOCHREALTIME
    stop_writer
    kubectl delete statefulset postgres --ignore-not-found
    eventually "all volumes to detach" api_matches /apis/storage.k8s.io/v1/volumeattachments '.items == []'
    helm uninstall "$release"
    kubectl delete namespace $NAMESPACE --timeout "$((patience + 300))s"
    figure "from the uninstallation to the end of the namespace: $(seconds_since "$start") s"
}

# `--reuse-values` leaves out the defaults of all values that the earlier chart did not have.
step_earlier_chart() {
    local earlier=$state/earlier-chart tag
    stop_writer
    mkdir -p "$earlier"
    git -C "$repository" archive $EARLIER_RELEASE package | tar -x -C "$earlier"
    destroy_everything
    rm -f "$state/acknowledged"
    label_zones
    # The earlier chart's default is the image of its own release.
    tag=$(sed -n 's/^appVersion: //p' "$chart/Chart.yaml")
    chart=$earlier/package/helm/pstorage install_chart --set "image.tag=$tag"
    wait_until_healthy
    create_claim shared ReadWriteMany
    fill_claims shared
    expect_only_a_pause "the upgrade from the chart of $EARLIER_RELEASE" keep_majority upgrade_chart
    verify_claims shared
}
