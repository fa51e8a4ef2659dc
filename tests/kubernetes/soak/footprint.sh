# The memory and CPU time of the idle pods, from their cgroups.

# Prints "NODE NAME CGROUP" for each container and each pod. A pod's cgroup includes its containers and its pause process.
list_cgroups() {
    api "$(pods_path)" | jq -r '.items[] | select(.status.phase == "Running")
        | .spec.nodeName as $node | .metadata.labels["app.kubernetes.io/component"] as $component
        | "kubepods/\(.status.qosClass | ascii_downcase | sub("guaranteed"; "."))/pod\(.metadata.uid)" as $pod
        | "\($node) pod \($pod)",
          (.status.containerStatuses[] | "\($node) \($component)/\(.name) \($pod)/\(.containerID | ltrimstr("containerd://"))")' | sort
}

# Prints "NODE NAME TIME CPU_NANOSECONDS WORKING_SET_BYTES". As for the kubelet, the working set excludes inactive file pages.
sample_cgroups() {
    local node name cgroup cpu memory used inactive nanoseconds
    cpu=$(grep -E '^/sys/fs/cgroup/(cpu,)?cpuacct/' "$dir/cgroup-prefixes")
    memory=$(grep ^/sys/fs/cgroup/memory/ "$dir/cgroup-prefixes")
    while read -r node name cgroup; do
        used=$(<"$memory-$node/$cgroup/memory.usage_in_bytes")
        inactive=$(grep -oP '^total_inactive_file \K.*' "$memory-$node/$cgroup/memory.stat")
        nanoseconds=$(<"$cpu-$node/$cgroup/cpuacct.usage")
        echo "$node $name $EPOCHREALTIME $nanoseconds $((used - inactive))"
    done <"$state/cgroups"
}

step_idle() {
    local node name mebibytes percent
    stop_writer
    # Lets the volumes of earlier steps detach.
    sleep 10
    list_cgroups >"$state/cgroups"
    [[ -s $state/cgroups ]] || die "no pod of $release is running; run the step install first"
    sample_cgroups >"$state/idle-before"
    sleep 30
    sample_cgroups >"$state/idle-after"
    paste "$state"/idle-{before,after} | awk '
        { key = $1 " " ($2 == "pod" ? "total" : $2); memory[key] += $10 / 2^20; cpu[key] += ($9 - $4) / ($8 - $3) / 1e7 }
        END { for (key in cpu) printf "%s %.1f %.2f\n", key, memory[key], cpu[key] }' | sort >"$state/idle"
    while read -r node name mebibytes percent; do
        if [[ $name == total ]]; then
            check_limit "$node memory" "$mebibytes" 400 MiB
            report_target "idle CPU of $node" "$percent" 3 %
        else
            figure "$(printf '%s %-26s %6s MiB %6s %%' "$node" "$name" "$mebibytes" "$percent")"
        fi
    done <"$state/idle"
}
