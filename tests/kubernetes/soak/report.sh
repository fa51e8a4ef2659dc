# Figures, failures that do not stop the run, and what is saved after a failure.

figures=() failures=()

figure() {
    figures+=("$step: $*")
    echo "   $*"
}

fail_later() {
    failures+=("$step: $*")
    echo "FAILED: $*"
}

is_below() { awk "BEGIN { exit !($1 < $2) }"; }

# report_target WHAT VALUE TARGET UNIT
# The value should be below the target, but a miss is no failure. The format is that of tests/testkit/src/figure.rs.
report_target() {
    local met=true verdict=met
    is_below "$2" "$3" || met=false verdict=missed
    figure "$1: $2 $4 (target: under $3 $4, $verdict)"
    [[ ${PSTORAGE_FIGURES:-} ]] || return 0
    jq -nc --arg name "$1" --argjson value "$2" --arg unit "$4" --argjson target "$3" --argjson met "$met" \
        '{$name, $value, $unit, relation: "<", $target, $met}' >>"$PSTORAGE_FIGURES"
}

# check_limit WHAT VALUE LIMIT UNIT
# This is for memory, and for generous limits against outages.
check_limit() {
    figure "$1: $2 $4 (limit: under $3 $4)"
    is_below "$2" "$3" || fail_later "$1: $2 $4, but the limit is $3 $4"
}

seconds_since() { awk "BEGIN { printf \"%.1f\", $EPOCHREALTIME - $1 }"; }

print_summary() {
    local line
    echo "== summary after $SECONDS s"
    for line in "${figures[@]}" "${failures[@]/#/FAILED }"; do echo "$line"; done
}

# The logs come from the nodes' directories, which works for nodes that are off too.
save_diagnostics() {
    local out machine command
    out=$repository/target/kubernetes-soak/$(date -u +%Y%m%d-%H%M%S)-$step
    mkdir -p "$out"
    kubectl get nodes,pods,pdb,pvc,pv,volumeattachments,leases -A -o wide --request-timeout=30s &>"$out/objects.txt"
    kubectl get nodes,pods,configmaps -A -o yaml --request-timeout=30s &>"$out/objects.yaml"
    kubectl get events -A --sort-by=.metadata.creationTimestamp --request-timeout=30s &>"$out/events.txt"
    for command in status "host list" "volume list" "event list"; do
        (pstorage $command) &>"$out/pstorage-${command// /-}.txt" &
    done
    wait
    for machine in "$dir"/control "$dir"/node?; do cp -r "$machine/log" "$out/${machine##*/}"; done
    cp -r "$state" "$out/"
    echo "Pods, events and logs are in $out"
}
