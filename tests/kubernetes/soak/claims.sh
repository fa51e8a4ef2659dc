# Claims, and pods that use them.

# create_claim NAME ACCESS_MODE [CLASS] leaves an existing claim alone.
create_claim() {
    if api "/api/v1/namespaces/default/persistentvolumeclaims/$1" >/dev/null; then return; fi
    kubectl apply --validate=false -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec:
  accessModes: [$2]
  resources: {requests: {storage: ${claim_size:-512Mi}}}
  ${3:+storageClassName: $3}
END
}

# start_pod NAME NODE SCRIPT CLAIM... mounts each claim at /CLAIM. With an empty NODE, the scheduler chooses.
start_pod() {
    jq -n --arg name "$1" --arg node "$2" --arg script "$3" '{
        apiVersion: "v1", kind: "Pod", metadata: {name: $name},
        spec: {
            restartPolicy: "Never", terminationGracePeriodSeconds: 1,
            nodeSelector: (if $node == "" then {} else {"kubernetes.io/hostname": $node} end),
            containers: [{name: "test", image: "localhost/busybox:test", command: ["sh", "-ec", $script],
                          volumeMounts: [$ARGS.positional[] | {name: ., mountPath: "/\(.)"}]}],
            volumes: [$ARGS.positional[] | {name: ., persistentVolumeClaim: {claimName: .}}]
        }}' --args "${@:4}" | kubectl replace --force --validate=false -f - >/dev/null
}

# Waits until the pod's script has succeeded, and deletes the pod.
finish_pod() {
    local path=/api/v1/namespaces/default/pods/$1
    eventually "the pod $1 to end" api_matches "$path" '.status.phase | IN("Succeeded", "Failed")'
    api_matches "$path" '.status.phase == "Succeeded"' || die "the pod $1 failed: $(kubectl logs "$1")"
    api "$path" --request DELETE >/dev/null
}

# The content names the claim and this call, so neither another volume nor older data passes `verify_claims`.
fill_claims() {
    local claim script=
    for claim; do
        echo "$claim-$EPOCHREALTIME" >"$state/content-$claim"
        script+="$(content_command "$claim") >/$claim/data; sync /$claim/data /$claim; "
    done
    start_pod fill "" "$script" "$@"
    finish_pod fill
}

verify_claims() {
    local claim script=
    for claim; do script+="$(content_command "$claim") | cmp - /$claim/data; "; done
    start_pod verify "" "$script" "$@"
    finish_pod verify
}

content_command() { echo "seq 100000 | sed 's/^/$(<"$state/content-$1") /'"; }

volume_of() { api "/api/v1/namespaces/default/persistentvolumeclaims/$1" | jq -er .spec.volumeName; }

# Each pod ends only when it has seen the other's file, so both have the claim at the same time.
step_shared() {
    local nodes side file=/shared/$EPOCHSECONDS
    mapfile -t nodes < <(nodes)
    create_claim shared ReadWriteMany
    for side in 0 1; do
        start_pod "shared-$side" "${nodes[side]}" \
            "echo hello >$file-$side; until grep -s hello $file-$((1 - side)); do sleep 1; done" shared
    done
    finish_pod shared-0
    finish_pod shared-1
}
