#!/bin/bash
# The soak test of the chart package/helm/pstorage. See docs/internals/testing.md.
set -Eeuo pipefail
shopt -s nullglob inherit_errexit
export LC_ALL=C

# These steps also work without the CSI driver.
readonly CHART_STEPS=(rendering refusals admission gitops values guides replace-pool)
# Each name stands for a function step_NAME. The cluster limits its events about a server, so `delete-pods` is the first fault.
STEPS=(images install status helm-test capacity zones idle shared postgres delete-pods upgrade drains node-loss
    two-drains override early-deletion controllers delayed-upgrade reinstall rebuild maintenance new-addresses reinstall-node replace-node
    deleted-node second-release many-claims full-cluster "${CHART_STEPS[@]}" restore delete-namespace earlier-chart)

usage() {
    cat >&2 <<END
Usage: soak.sh                 Create a cluster, run all steps, and remove the cluster
       soak.sh --until STEP    The same, but stop after this step
       soak.sh DIR [STEP...]   Run all or some steps in a cluster from \`cluster.sh up DIR\`, and leave it running

With --without-driver as the first argument, it needs no sidecars, and runs only \`images\`, \`install\` and the steps from
\`${CHART_STEPS[0]}\` to \`${CHART_STEPS[-1]}\`. PostgreSQL then runs outside the nodes, on a mount of the storage.

Steps; \`NAME..\` means that step and all later ones, and \`..NAME\` that step and all earlier ones:
$(fold -sw 110 <<<"${STEPS[*]}" | sed 's/^/  /')
Each needs \`images\` and \`install\` to have run once.

PSTORAGE_SIDECAR_IMAGES   A directory with the images of the CSI sidecars, as *.tar. \`images\` needs it.
PSTORAGE_IMAGE            The archive of pstorage's image. The default is to run \`cargo xtask image --quick\`.
PSTORAGE_SOAK_PATIENCE    Seconds after which a wait counts as a hang. The default is 300.
END
    exit 2
}

here=$(dirname "$(realpath "$0")")
repository=$(realpath "$here/../..")
chart=$repository/package/helm/pstorage
patience=${PSTORAGE_SOAK_PATIENCE:-300}
poll_interval=2
source "$here/harness/common.sh"
for part in report queries claims database installation footprint restarts nodes recovery rendering values backups limits; do
    source "$here/soak/$part.sh"
done

select_steps() {
    local name index
    for name; do
        for index in "${!STEPS[@]}"; do
            case $name in
            "${STEPS[index]}") selected+=("$name") && continue 2 ;;
            "${STEPS[index]}..") selected+=("${STEPS[@]:index}") && continue 2 ;;
            "..${STEPS[index]}") selected+=("${STEPS[@]:0:index+1}") && continue 2 ;;
            esac
        done
        die "unknown step \`$name\`; the steps are: ${STEPS[*]}"
    done
    (($#)) || selected=("${STEPS[@]}")
}

finish() {
    local status=$?
    trap - ERR
    set +e
    stop_writer
    jobs -p | xargs --no-run-if-empty kill 2>/dev/null
    ((status == 0)) || fail_later "the step did not finish"
    ((${#failures[@]} == 0)) || save_diagnostics
    if $owns_cluster; then cluster down || fail_later "the cluster in $dir could not be removed"; fi
    print_summary
    exit $((${#failures[@]} > 0))
}

main() {
    local start
    selected=() owns_cluster=false step=setup
    if [[ ${1:-} == --without-driver ]]; then
        source "$here/soak/without-driver.sh"
        shift
    fi
    if [[ $# == 2 && $1 == --until ]]; then
        select_steps "..$2"
        shift 2
    else
        [[ ${1:-} != -* ]] || usage
        select_steps "${@:2}"
    fi
    if [[ " ${selected[*]} " == *" images "* ]]; then find_images; fi
    if (($#)); then
        dir=$(realpath -m "$1")
        cluster client true
    else
        dir=$(mktemp -d -p "${TMPDIR:-/var/tmp}") owns_cluster=true
    fi
    # What later steps need stays with the cluster, so that they can run in another invocation.
    state=$dir/soak
    trap finish EXIT
    trap 'exit 130' INT TERM
    trap 'echo "error: ${BASH_SOURCE[0]##*/}:$LINENO in ${FUNCNAME[*]}: $BASH_COMMAND" >&2' ERR
    if $owns_cluster; then cluster up 3; fi
    load_settings "$dir/settings"
    mkdir -p "$state"
    for step in "${selected[@]}"; do
        echo "== $step, at $(date -u +%T)"
        start=$SECONDS
        "step_${step//-/_}"
        echo "== $step took $((SECONDS - start)) s"
    done
    exit
}

main "$@"
