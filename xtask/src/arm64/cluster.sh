# Usage: cluster.sh AMD64_BINARY ARM64_BINARY
#
# Runs a cluster of both architectures in the current directory. Each writes data that the other reads. All servers are then
# killed and started on the other architecture, which recovers their stores, logs and rings.
set -Eeuo pipefail
trap 'echo "failed in line $LINENO: $BASH_COMMAND; the logs are in $PWD"; tail -n 5 ./*.log' ERR
declare -A binary=([amd64]=$1 [arm64]=$2) other=([amd64]=arm64 [arm64]=amd64) pid
export PSTORAGE_CONFIG=$PWD/config
PATIENCE=300

on() { "${binary[$1]}" -c mixed -b 127.0.0.1 "${@:2}"; }

expect() { tee reply.log | jq -e "$1" >/dev/null; }

eventually() {
	local deadline=$((SECONDS + PATIENCE))
	until "$@" >last.log 2>&1; do
		((SECONDS < deadline)) || return
		sleep 1
	done
}

start() {
	"${binary[$1]}" "${2%[0-9]}d" -r "$PWD/$2" >>"$2.log" 2>&1 &
	pid[$2]=$!
}

crash() {
	for server; do
		kill -KILL "${pid[$server]}"
		wait "${pid[$server]}" 2>/dev/null || true
	done
}

write_data() {
	local arch=$1 name=$2
	head -c 1500000 /dev/urandom >"$name.data"
	head -c 1M /dev/urandom >"$name.image"
	head -c 100 /dev/urandom >"$name.small"
	on "$arch" fs put -q "$name.data" "/$name.data"
	on "$arch" fs put -q "$name.small" "/$name.small"
	on "$arch" fs put -q "$name.data" "/encoded/$name"
	on "$arch" encode -q -p "/encoded/$name" --now --wait --json | expect '.encoded_chunks == 1'
	on "$arch" volume import -q --encrypt "$name" "$name.image"
	on "$arch" volume snapshot "$name@first"
}

check_data() {
	local arch=$1
	for name in "${@:2}"; do
		on "$arch" fs cat "/$name.data" | cmp - "$name.data"
		on "$arch" fs cat "/$name.small" | cmp - "$name.small"
		on "$arch" fs cat "/encoded/$name" | cmp - "$name.data"
		on "$arch" volume export -q "$name@first" - | cmp - "$name.image"
	done
}

# Servers compare their replicas, so a checksum or a parity shard that depends on the architecture would show as corruption.
scrub() {
	on "$1" scrub --now --wait --json |
		expect '.complete and (.all | .checked > 1000 and .compared > 0 and .corrupt + .differing + .found + .repaired == 0)'
}

is_healthy() { on amd64 status --json | expect '.healthy and ([.report.cs[] | select(.alive)] | length) == 3'; }

echo "creating the cluster"
(umask 077 && mkdir -p config/encryption-keys && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >config/encryption-keys/default)
echo password-of-the-test | on amd64 mds create -I -P -a 127.0.0.1 -r "$PWD/mds1" --replicas 3:2 --no-announce
start amd64 mds1
eventually on amd64 fs ls /
echo password-of-the-test | PSTORAGE_CONFIG=$PWD/second-config on arm64 auth login -P
on arm64 mds create -a 127.0.0.2 -r "$PWD/mds2" --no-announce
start arm64 mds2
declare -A placed=([cs1]=amd64 [cs2]=arm64 [cs3]=arm64 [mds1]=amd64 [mds2]=arm64)
for cs in cs1 cs2 cs3; do
	on "${placed[$cs]}" cs create -r "$PWD/$cs" -a 127.0.0.1 --host "$cs" --journal-size 72 --segment 64 --ring 8
	start "${placed[$cs]}" "$cs"
done
eventually is_healthy
on amd64 fs mkdir /encoded
on amd64 attr set -y -p /encoded encoding=2+1

for arch in amd64 arm64; do
	echo "writing on $arch, and reading on ${other[$arch]}"
	write_data "$arch" "$arch"
	check_data "${other[$arch]}" "$arch"
done
scrub arm64

echo "restarting each server on the other architecture"
crash "${!placed[@]}"
for server in "${!placed[@]}"; do start "${other[${placed[$server]}]}" "$server"; done
eventually is_healthy
check_data amd64 amd64 arm64
write_data amd64 later
check_data arm64 later
scrub amd64

for cs in cs1 cs2; do
	echo "decoding without $cs"
	crash "$cs"
	for arch in amd64 arm64; do
		on "$arch" fs cat "/encoded/${other[$arch]}" | cmp - "${other[$arch]}.data"
	done
	start "${other[${placed[$cs]}]}" "$cs"
	eventually is_healthy
done
echo "both architectures have read each other's data, and opened each other's stores"
