# What the charts render, and refuse to render, without a cluster.

render() { helm template "$release" "$chart" "$@" 2>"$state/render.log"; }

# expect_invalid TEXT OPTIONS...
expect_invalid() {
    if render "${@:2}" >/dev/null; then
        fail_later "the chart accepts ${*:2}"
    elif ! grep -qF -- "$1" "$state/render.log"; then
        fail_later "the refusal of ${*:2} does not name $1: $(<"$state/render.log")"
    fi
}

# expect_rendered TEXT OPTIONS...
expect_rendered() {
    render "${@:2}" >"$state/rendered.yaml" || die "the chart refuses ${*:2}: $(<"$state/render.log")"
    grep -qF -- "$1" "$state/rendered.yaml" || fail_later "with ${*:2}, the chart does not render $1"
}

# The storage pods are tested with the same cases.
check_placement() {
    local chart=$state/placement
    mkdir -p "$chart/templates"
    cp "$repository"/package/helm/pstorage-csi/{Chart.yaml,templates/csi/_checks.tpl} "$chart/templates"
    mv "$chart/templates/Chart.yaml" "$chart"
    cat >"$chart/templates/cases.yaml" <<'END'
{{- range .Values.cases }}
{{- if ne (include "pstorage.exclusion" (list $.Values.node .)) (.excludedBy | default "") }}{{ fail (toJson .) }}{{ end }}
{{- end }}
END
    render --values "$here/placement.json" || fail_later "the chart selects other nodes than Kubernetes: $(<"$state/render.log")"
}

step_rendering() {
    local value
    [[ $(render) == "$(render --is-upgrade)" ]] || fail_later "the same values render different objects"
    check_placement
    for value in failover={5s,14,900ms,off} storage.network={10.1.0.0/33,10.1.0.256/24,fd00::/129} storage.maintenance=3x \
        storage.replaceAfter=1M cluster=a.b driverName=a..b controller.metrics=on dashboard.listen=:: dashboard.requireLogin=true; do
        expect_invalid "$(grep -oP '\w+(?==)' <<<"$value")" --set "$value"
    done
    expect_invalid replica --set storageClass.parameters.replica=3
    expect_invalid host --set dashboard.ingress.enabled=true
    expect_invalid target --set backups.schedules.daily.every=1d
    expect_invalid backups.restore.target --set backups.restore.enabled=true
    for value in 15 15s 0.5m 1m30s; do expect_rendered "--failover=$value" --set "failover=$value"; done
    expect_rendered '--listen=[::]:2520' --set 'dashboard.listen=[::],controller.metrics=[::]:2540,storage.network=fd00:1::/64'
    grep -qF 'httpGet: {"path":"/metrics","port":2540}' "$state/rendered.yaml" || fail_later "an IPv6 controller has no probes"
    expect_rendered /var/lib/k0s/kubelet/plugins_registry --set node.kubeletDir=/var/lib/k0s/kubelet/
}
