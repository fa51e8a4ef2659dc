# Runs the controller against a real API server with the chart's objects and permissions. The working directory has a cluster
# with a disk of 500 MiB, the keys, and the volumes k8s-data and k8s-shared, of which the silent node `a` owns the first.
# Arguments: the chart, and the address for the API server. It needs a mount namespace of its own.
chart=$1 address=$2 pids=
trap 'kill -9 $pids 2>/dev/null || :' EXIT
for program in etcd kube-apiserver kubectl helm; do
	command -v $program || { echo "$program is missing; run this test through cargo xtask soak"; exit 1; }
done
await() {
	for _ in $(seq 900); do "$@" >/dev/null 2>&1 && return; sleep 0.2; done
	echo "timed out waiting for: $*"; tail controller*.log api.log; exit 1
}
export HOME=$PWD KUBECONFIG=$PWD/kubeconfig no_proxy='*' NO_PROXY='*'
certificate="openssl req -x509 -newkey rsa:2048 -noenc -days 999"
$certificate -subj /CN=ca -keyout ca.key -out ca.crt 2>/dev/null
$certificate -subj /CN=api -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$address" \
	-keyout api.key -out api.crt 2>/dev/null
echo secret,admin,admin,system:masters >tokens
etcd --data-dir etcd --listen-client-urls "http://$address:2379" --advertise-client-urls "http://$address:2379" \
	--listen-peer-urls "http://$address:2380" >etcd.log 2>&1 &
pids=$!
kube-apiserver "--etcd-servers=http://$address:2379" "--bind-address=$address" "--advertise-address=$address" \
	--endpoint-reconciler-type=none --tls-cert-file=api.crt --tls-private-key-file=api.key --service-account-key-file=api.key \
	--service-account-signing-key-file=api.key --service-account-issuer=https://test --token-auth-file=tokens --allow-privileged \
	--authorization-mode=RBAC --disable-admission-plugins=ServiceAccount >api.log 2>&1 &
pids="$pids $!"
kubectl config set-cluster test "--server=https://$address:6443" --certificate-authority=ca.crt
kubectl config set-credentials admin --token=secret
kubectl config set-context test --cluster=test --user=admin
kubectl config use-context test
await kubectl get --raw /readyz
install() { helm "$1" pstorage "$chart" -n kube-system --set "cluster=$PSTORAGE_NAME" --set-file key=controller.key,nodeKey=node.key; }
install install

create() { printf -- '---\n%s\n' "$1" | kubectl create -f -; }
set_status() { kubectl patch "$1" --subresource=status --type=merge -p "{\"status\":$2}"; }
for claim in data:ReadWriteOnce shared:ReadOnlyMany; do
	name=${claim%:*}
	create "{apiVersion: v1, kind: PersistentVolume, metadata: {name: $name}, spec: {capacity: {storage: 1Gi},
		accessModes: [${claim#*:}], claimRef: {namespace: default, name: $name}, csi: {driver: csi.pstorage, volumeHandle: k8s-$name}}}"
	set_status "pv/$name" '{"phase":"Bound"}'
done
pod() {
	create "{apiVersion: v1, kind: Pod, metadata: {name: $1, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: s,
		uid: '1', controller: true}]}, spec: {nodeName: a, containers: [{name: c, image: none, volumeMounts: [$3]}], volumes: [$2]}}"
}
reader='{name: shared, persistentVolumeClaim: {claimName: shared}}'
pod moved "{name: data, persistentVolumeClaim: {claimName: data}}, {name: zone, hostPath: {path: /etc/localtime}}, $reader" \
	'{name: zone, mountPath: /etc/localtime, readOnly: true}'
pod kept "{name: local, hostPath: {path: /srv}}, $reader" '{name: local, mountPath: /srv}'
create '{apiVersion: v1, kind: Node, metadata: {name: a}, spec: {taints: [{key: node.kubernetes.io/unreachable, effect: NoSchedule}]}}'
create '{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: a, namespace: kube-node-lease}}'
set_status node/a '{"volumesInUse":["kubernetes.io/csi/csi.pstorage^k8s-data"]}'

account=/var/run/secrets/kubernetes.io/serviceaccount
mount -t tmpfs run /run
mkdir -p $account state
cp ca.crt $account
echo kube-system >$account/namespace
kubectl -n kube-system create token pstorage-controller >$account/token
# controller NAME BOOTSTRAP [PROGRAM...]: starts a new pod's controller.
controller() {
	name=$1 bootstrap=$2
	shift 2
	PSTORAGE_CONFIG=$PWD/$name PSTORAGE_KEY=controller.key KUBERNETES_SERVICE_HOST=$address KUBERNETES_SERVICE_PORT=6443 \
		"$@" pstorage -b "$bootstrap" csi controller --socket "$name.sock" --failover 15s --events --record-claims --state state \
		--release-stale-attachments --state-secret pstorage-state --node-key node.key >"$name.log" 2>&1 &
	pids="$pids $!"
}
entry() { kubectl -n kube-system get secret pstorage-state -o json | jq -r ".data[\"$1\"] // empty" | base64 -d; }
has_event() { kubectl get events --field-selector "involvedObject.name=$1,reason=$2" -o json | jq -r '.items[].message' | grep "$3"; }

# In 200 days, both keys are due.
controller controller1 "$address" env "LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)" FAKETIME=+200d DONT_FAKE_MONOTONIC=1
is_renewed() { entry "$1" | grep ^certificate && ! entry "$1" | grep -xF "$(grep ^certificate "$1")"; }
await is_renewed controller.key
await is_renewed node.key
kill -9 $!
install upgrade
helm uninstall pstorage -n kube-system
install install
kubectl -n kube-system create token pstorage-controller >$account/token
is_renewed node.key >/dev/null
entry node.key >renewed.key
chmod 600 renewed.key
PSTORAGE_KEY=renewed.key pstorage volume list | grep k8s-data

# The kubelet shows the Secret to the next pod, whose bootstrap address is dead.
entry servers.json | jq '.bootstrap = ["'"$address"':9"]' >state/servers.json
(umask 077; entry controller.key >state/controller.key; entry node.key >state/node.key)
head -c 300M /dev/urandom >filler
pstorage volume import -q --format raw filler filler
controller controller2 "$address:9"
await has_event data StorageNearlyFull '% full'
cmp state/controller.key controller2/csi/controller/controller.key
await has_event kept FailoverBlocked 'its volume local is not of this driver'
test "$(kubectl get pods -o name)" = pod/kept

# The volumes were not created by the driver, so their claims are known only from the PersistentVolumes.
has_claim() { pstorage volume list | grep "default/$1"; }
await has_claim data
await has_claim shared
kubectl patch pv data shared -p '{"metadata":{"finalizers":null}}'
kubectl delete pv data shared
pstorage csi print-volumes --claims | kubectl apply -f -
test "$(kubectl get pvc shared -o 'jsonpath={.spec.volumeName} {.spec.accessModes[0]}')" = "shared ReadOnlyMany"

# Node b gets the volume only once node a has no VolumeAttachment for it. The message is a ControllerPublishVolumeRequest.
publish() {
	# A successful call has its status in a trailer, which curl may not await once it has the announced content.
	printf '\0\0\0\0\31\12\10k8s-data\22\5k8s/b\32\6\12\0\32\2\10\1' |
		curl -si --http2-prior-knowledge --unix-socket controller2.sock -H content-type:application/grpc --data-binary @- \
			--ignore-content-length http://localhost/csi.v1.Controller/ControllerPublishVolume | grep -a "grpc-status: $1"
	test "$(pstorage volume info k8s-data --json | jq -r .owner)" = "$2"
}
attachment=csi-$(printf %s k8s-data csi.pstorage a | sha256sum | cut -d' ' -f1)
create "{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: $attachment},
	spec: {attacher: csi.pstorage, nodeName: a, source: {persistentVolumeName: data}}}"
publish 9 k8s/a
# refuses SETTING TEXT
refuses() { helm upgrade pstorage "$chart" -n kube-system --reuse-values --set "$1" 2>&1 | grep "nothing has changed.*$2"; }
refuses cluster=other '`cluster`'
refuses key=,nodeKey= 'lose its keys'
refuses node.kubeletDir=/var/lib/other '`node.kubeletDir`'
refuses node.nodeSelector.absent=label '`node.nodeSelector`'
kubectl delete volumeattachment "$attachment"
publish 0 k8s/b

# The API server accepts the chart with storage beside this one, and twice under one name.
helm install own "$chart/../pstorage" -n first --create-namespace --set priorityQuota=true
helm install own "$chart/../pstorage" -n second --create-namespace \
	--set cluster=second,driverName=second.csi.pstorage,storage.port=2610,storageClass.name=second,storageClass.default=false
helm get hooks own -n first | kubectl create -f -
kubectl -n first patch secret own-keys -p '{"data":{"node.key":"eA=="}}'
helm upgrade own "$chart/../pstorage" -n first --reuse-values --set storage.podLabels.upgraded=yes
kubectl -n first get secret own-keys -o yaml | grep 'node.key: eA=='
