# Replaces the functions that need the CSI sidecars.

STEPS=(images install "${CHART_STEPS[@]}")

find_sidecar_images() { :; }
step_images() { cluster load "$image"; }

step_install() {
    label_zones
    install_chart --set controller.replicas=0,node.nodeSelector.absent=label
    wait_until_healthy
}

# The volumes are not encrypted, because no class applies.
create_claim() {
    local name=$1 mode=$2 handle=k8s-pvc-$1
    if api "/api/v1/namespaces/default/persistentvolumeclaims/$name" >/dev/null; then return; fi
    if [[ $mode == ReadWriteMany ]]; then
        handle=/$handle
        pstorage fs mkdir -p "/kubernetes$handle"
        pstorage attr set -p "/kubernetes$handle" quota-bytes=1G
    else
        pstorage volume create "$handle" --size 4M --access exclusive
    fi
    kubectl create --validate=false -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-$name}
spec:
  accessModes: [$mode]
  capacity: {storage: 4Mi}
  storageClassName: $release
  claimRef: {namespace: default, name: $name}
  csi: {driver: csi.pstorage, volumeHandle: $handle}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $name}
spec: {accessModes: [$mode], resources: {requests: {storage: 4Mi}}, volumeName: pvc-$name}
END
}

postgres_address() { echo "$CONTROL_ADDRESS"; }
keep_postgres_logs() { ln -sf "$dir/control/log/postgres.log" "$state/postgres-control.log"; }

# It runs on the control plane's machine, with the key of the CSI node plug-in.
start_postgres() {
    local home=$dir/control/lib/client keys=/api/v1/namespaces/$NAMESPACE/secrets/$release-keys
    if sql -c '' &>/dev/null; then return; fi
    create_claim postgres ReadWriteMany
    rm -rf "$home"
    mkdir "$home"
    eventually "the key of the CSI driver" api_matches "$keys" '.data["node.key"]'
    api "$keys" | jq -r '.data["node.key"] | @base64d' | install -m 600 /dev/stdin "$home/key"
    api "$keys" | jq -r '.data["servers.json"] | @base64d | fromjson.addresses | join(",")' >"$home/servers"
    in_storage_pod cat /usr/bin/pstorage </dev/null | install /dev/stdin "$home/pstorage"
    cluster run control setsid --fork sh -es "$release" "$CONTROL_ADDRESS" &>>"$dir/control/log/postgres.log" <<'END'
cd /var/lib/client
export PSTORAGE_CONFIG=$PWD PSTORAGE_KEY=$PWD/key PGDATA=/run/claim/postgres
mkdir -p /run/claim
./pstorage -b "$(cat servers)" mount -o allow_other -l /var/log/mount.log "pstorage://$1/kubernetes/k8s-pvc-postgres" /run/claim
cd /
programs=$(ls -d /usr/lib/postgresql/*/bin | sort -V | tail -1)
as_postgres='setpriv --reuid postgres --regid postgres --clear-groups'
if [ ! -d $PGDATA ]; then
    # Its many small writes would take minutes on a loaded machine.
    install -d -o postgres /run/new
    $as_postgres "$programs/initdb" --data-checksums --auth=trust --no-locale /run/new
    echo 'host all all all trust' >>/run/new/pg_hba.conf
    cp -a /run/new $PGDATA
    sync -f $PGDATA
fi
rm -f $PGDATA/postmaster.pid
exec $as_postgres "$programs/postgres" -h "$2" -k '' -c jit=off -c shared_buffers=2MB -c checkpoint_timeout=30s
END
}
