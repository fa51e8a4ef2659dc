# Starts and stops machines. A machine is a node or `control`: a process tree with its own namespaces and cgroups.
# Only its processes hold the namespaces, so its mounts and links disappear with them.

readonly MACHINE_PATH=/opt/kubernetes/bin:/usr/sbin:/usr/bin:/sbin:/bin

# The machines' cgroups are below those of the caller of `up`, whose limits therefore apply.
choose_cgroups() {
    local id controllers path hierarchy
    id=$(sha256sum <<<"$dir" | cut -c-8)
    while IFS=: read -r _ controllers path; do
        hierarchy=${controllers#name=}
        hierarchy=/sys/fs/cgroup/${hierarchy:-unified}
        if [[ -d $hierarchy ]]; then echo "$hierarchy${path%/}/kubernetes-$id"; fi
    done </proc/self/cgroup >"$dir/cgroup-prefixes"
}

cgroups_of() { sed "s/\$/-$1/" "$dir/cgroup-prefixes"; }

processes_of() {
    find "$(cgroups_of "$1" | grep /cgroup/pids/)" -name cgroup.procs -exec cat {} + 2>/dev/null || true
}

init_pid() { echo "$(<"$dir/$1/pid")"; }

is_running() {
    local prefix
    read -r prefix <"$dir/cgroup-prefixes"
    [[ -s $dir/$1/pid ]] && grep -qs "/${prefix##*/}-$1" "/proc/$(init_pid "$1")/cgroup"
}

require_running() { is_running "$1" || die "$1 is not running in $dir"; }

join_cgroups() {
    local cgroup
    for cgroup in $(cgroups_of "$1"); do echo $BASHPID >"$cgroup/cgroup.procs"; done
}

ip_on() { nsenter --target "$(init_pid "$1")" --net ip -batch -; }

run_on() (
    require_running "$1"
    join_cgroups "$1"
    exec env -i PATH=$MACHINE_PATH TERM="${TERM:-dumb}" \
        nsenter --target "$(init_pid "$1")" --net --mount --pid --uts --ipc --cgroup -- "${@:2}"
)

start_machine() {
    local machine=$1 cgroup setting
    mkdir -p "$dir/$machine"/{lib,log,overlay/{upper,scratch,merged}}
    cat /proc/sys/kernel/random/uuid >"$dir/$machine/boot_id"
    for cgroup in $(cgroups_of "$machine"); do
        mkdir -p "$cgroup"
        for setting in cpuset.cpus cpuset.mems; do
            if [[ -e $cgroup/$setting ]]; then cat "$cgroup/../$setting" >"$cgroup/$setting"; fi
        done
    done
    (
        join_cgroups "$machine"
        exec env -i PATH=$MACHINE_PATH setsid --fork unshare --net --mount --pid --uts --ipc --cgroup --fork \
            "$here/harness/init.sh" "$dir" "$machine"
    ) </dev/null &>>"$dir/$machine/log/init.log"
    wait_for 60 "$machine to boot; see $dir/$machine/log/init.log" is_running "$machine"
}

stop_machine() {
    local machine=$1 pids
    mapfile -t pids < <(processes_of "$machine")
    if is_running "$machine"; then
        # Stopped processes cannot react to the failure of their file systems, or to each other's death.
        kill -STOP "${pids[@]}" 2>/dev/null || true
        abort_fuse_connections "${pids[@]}"
        release_loop_devices "$machine"
    fi
    rm -f "$dir/$machine/pid"
    wait_for 120 "the processes of $machine to end" remove_cgroups "$machine"
}

remove_cgroups() {
    local cgroup
    processes_of "$1" | xargs --no-run-if-empty kill -KILL 2>/dev/null || true
    for cgroup in $(cgroups_of "$1"); do
        [[ ! -d $cgroup ]] || find "$cgroup" -depth -type d -delete || return
    done
}

# A dying FUSE server can be the last user of a file system on its own loop device, and would wait for itself to unmount that.
# A detached mount is in no mount table, but since Linux 6.16 the server's descriptor names the connection.
abort_fuse_connections() {
    local pid tables=() descriptors=() connections
    for pid; do
        descriptors+=("/proc/$pid/fdinfo")
        # nsenter can still be in the host's mount namespace.
        [[ /proc/$pid/ns/pid -ef /proc/self/ns/pid ]] || tables+=("/proc/$pid/mountinfo")
    done
    connections=$(
        grep -hsE ' - fuse[. ]' /dev/null "${tables[@]}" | cut -d' ' -f3 | cut -d: -f2 || true
        grep -hsr '^fuse_connection:' "${descriptors[@]}" | cut -f2 || true
    )
    sort -u <<<"$connections" | unshare --mount sh -c '
        mount -t fusectl fusectl /mnt
        while read -r id; do [ ! -e "/mnt/$id/abort" ] || echo 1 >"/mnt/$id/abort"; done'
}

# Loop devices have no namespace. The kernel detaches these as soon as the machine's mounts are gone.
release_loop_devices() {
    local number device
    awk '$3 ~ /^7:/ && !seen[$3]++ { print $3 }' "/proc/$(init_pid "$1")/mountinfo" | while read -r number; do
        device=$(realpath "/sys/dev/block/$number")
        if grep -q " $number " /proc/self/mountinfo || grep -qsF "$dir/disks/" "$device/loop/backing_file"; then continue; fi
        losetup --detach "/dev/${device##*/}" || true
    done
}
