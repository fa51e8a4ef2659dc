# Builds container images from this host's files, because the cluster reaches no registry.

# pack_image ROOT NAME ARCHIVE ENTRYPOINT... writes the format of `docker save`.
pack_image() {
    local root=$1 name=$2 archive=$3 stage
    stage=$(mktemp -d)
    chmod 755 "$root"
    tar -cf "$stage/layer.tar" -C "$root" .
    jq -n --arg layer "sha256:$(openssl sha256 -r "$stage/layer.tar" | cut -c-64)" --arg cpu "$(dpkg --print-architecture)" \
        '{architecture: $cpu, os: "linux", rootfs: {type: "layers", diff_ids: [$layer]},
          config: {Entrypoint: $ARGS.positional, Env: ["PATH=/bin"]}}' --args "${@:4}" >"$stage/config.json"
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$name\"], \"Layers\": [\"layer.tar\"]}]" >"$stage/manifest.json"
    tar -cf "$archive" -C "$stage" manifest.json config.json layer.tar
    rm -r "$stage"
}

# Each image adds files to the one before.
build_test_images() {
    local out=$1 root=$1/stage applet
    mkdir -p "$root"/{bin,etc}
    mkdir -m 1777 "$root/tmp"
    cp /bin/busybox "$root/bin/"
    for applet in $(busybox --list); do [[ -e $root/bin/$applet ]] || ln -s busybox "$root/bin/$applet"; done
    # As process 1 of a pod with a shared process namespace, the shell also reaps orphans.
    printf '%s\n' '#!/bin/sh' 'trap "exit 0" TERM INT' 'while true; do sleep 1000000 & wait; done' >"$root/bin/pause"
    chmod 755 "$root/bin/pause"
    pack_image "$root" localhost/pause:test "$out/pause.tar" /bin/pause
    pack_image "$root" localhost/busybox:test "$out/busybox.tar" /bin/pause
    add_postgres "$root"
    pack_image "$root" localhost/postgres:test "$out/postgres.tar" /bin/postgres
    rm -r "$root"
}

add_postgres() {
    local root=$1 home programs
    home=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | sort -V | tail -1)
    home=${home%/bin/postgres}
    [[ $home ]] || die "PostgreSQL's server is missing; install the package postgresql"
    programs=("$home"/bin/{postgres,initdb,pg_checksums})
    cp -rL --parents "${programs[@]}" "$home"/lib/{plpgsql,dict_snowball,amcheck}.so /usr/share/zoneinfo/UTC "$root"
    cp -r --parents "${home/lib/share}"/{*.*,extension,timezonesets,tsearch_data} "$root"
    ldd "${programs[@]}" | grep -oP '\s\K/\S+' | sort -u | xargs cp -L --parents -t "$root"
    ln -s "${programs[@]}" "$root/bin/"
    echo postgres:x:999:999::/tmp:/bin/sh >"$root/etc/passwd"
}
