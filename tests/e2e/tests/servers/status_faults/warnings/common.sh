# The helpers of the other scripts. Each of those sets up one cluster, and has a function `case_CODE` for each warning. A case
# provokes its warning, calls `appears`, follows the advice, calls `clears`, and leaves the cluster fit for the next case.
#
# Host hN has the address $NETWORK.N, and its configuration in the directory hN. Commands run on h1 unless they say otherwise.
ip link set lo up
mount -t tmpfs shm /dev/shm
mkdir bin
ln -s "$PROGRAM" bin/pstorage
export PATH=$PWD/bin:$PATH:/sbin:/usr/sbin PSTORAGE_CONFIG=$PWD/h1 PSTORAGE_NAME=mycl PSTORAGE_FIND_BY=list
export PSTORAGE_NO_WATCHDOG=1
TIMEOUT=150
NETWORK=127.0.0

fail() { echo "$*" >&2; exit 1; }

await() {
	local deadline=$((SECONDS + TIMEOUT))
	until "$@"; do
		((SECONDS < deadline)) || fail "timed out waiting for: $*; the last warnings were: $(cat warnings.json)"
		sleep 0.5
	done
}

on() {
	local host=$1
	shift
	if [ ! -d "$host/clusters" ]; then
		mkdir -p "$host/clusters/mycl"
		printf "$NETWORK.%s:2510\n" 1 2 3 >"$host/clusters/mycl/bs.list"
	fi
	PSTORAGE_CONFIG=$PWD/$host unshare -u sh -c 'hostname "$0" && exec "$@"' "$host" "$@"
}

add_mds() {
	on "h$1" pstorage make-mds -a "$NETWORK.$1" -r "mds$1" "${@:2}"
	on "h$1" pstorage service mdsd start
}

# add_cs HOST [DIR [OPTION...]]
add_cs() {
	on "h$1" pstorage make-cs -a "$NETWORK.$1" -r "${2:-cs$1}" --journal 72 --segment 8 --ring 4 --cache 4 "${@:3}"
	on "h$1" pstorage service csd start
}

# create_cluster METADATA_SERVERS CHUNK_SERVERS REPLICAS
create_cluster() {
	local n
	add_mds 1 -I --replicas "$3"
	for ((n = 2; n <= $1; n++)); do add_mds $n; done
	for ((n = 1; n <= $2; n++)); do add_cs $n; done
	await status_is "[.report.mds[] | select(.voter)] | length == $1"
	pstorage set-attr -p / chunk-size=1M
	head -c 2M /dev/urandom >data
}

# Mounts an ext4 file system on a loop device at $1.
mount_disk() {
	truncate -s 1G "$1.img"
	mkfs.ext4 -q "$1.img"
	mkdir "$1"
	mount -o loop "$1.img" "$1"
}

stop_cs() { for n; do on "h$n" pstorage service csd stop; done; }
start_cs() { for n; do on "h$n" pstorage service csd start; done; }
stop_mds() { for n; do on "h$n" pstorage service mdsd stop; done; }
start_mds() { for n; do on "h$n" pstorage service mdsd start; done; }

start_gateway() {
	pstorage nbd --socket nbd.sock "$@" >nbd.log 2>&1 &
	gateway=$!
	await grep -q Serving nbd.log
}

io() { qemu-io -f raw "nbd+unix:///$1?socket=nbd.sock" -c "$2"; }

# Starts the agent of node hN, and stores its process id in agent[N].
start_agent() {
	pstorage agent --simulated --node "h$1" -a "$NETWORK.$1" >"agent$1.log" 2>&1 &
	agent[$1]=$!
	await grep -q 'has joined' "agent$1.log"
}

stop_agent() {
	kill "-${2:-TERM}" "${agent[$1]}"
	wait "${agent[$1]}" || :
}

# Applies an nftables rule to the incoming packets, until `unblock`.
block() { nft "add table inet wall; add chain inet wall in { type filter hook input priority 0; }; add rule inet wall in $*"; }
unblock() { nft delete table inet wall; }

# Tests the output of `status`, or of the command in $reporter, with a jq filter.
status_is() {
	${reporter:-pstorage status} --json >status.json 2>/dev/null || :
	jq -c .warnings status.json >warnings.json && [ -s status.json ] && jq -e "$1" status.json >/dev/null
}

# Waits for the warning of the current case, optionally with a text. The advice is that of its cause, if it has one.
appears() {
	local own="first(.warnings[] | select(.code == \"$code\" and (.message | contains(\"${1:-}\"))))"
	await status_is "$own"
	advice=$(jq -r ". as \$all | $own | if .cause then \$all.warnings[.cause] else . end | .message" status.json)
	echo "advice: $advice"
	has_appeared=1
}

# Waits until the warning is the only one that is not a consequence.
is_only_cause() { await status_is "[.warnings[] | select(.cause == null) | .code] == [\"$code\"]"; }

# Checks the part of the advice that is no command. The case then does what it says.
advises() { [[ $advice == *"$1"* ]] || fail "the advice lacks \`$1\`: $advice"; }

# follow TEXT [PLACEHOLDER=VALUE...] runs the command of the advice that contains TEXT. It runs on the host that the advice
# names after the command, or else on $host.
follow() {
	local pattern="\`([^\`]*pstorage [^\`]*$1[^\`]*)\`(( and \`[^\`]*\`)* on (h[0-9]+))?" command place pair
	[[ $advice =~ $pattern ]] || fail "the advice has no command with \`$1\`: $advice"
	command=${BASH_REMATCH[1]} place=${BASH_REMATCH[4]:-${host:-h1}}
	for pair in "${@:2}"; do command=${command/${pair%%=*}/${pair#*=}}; done
	echo "$place: $command" >&2
	on "$place" sh -c "$command" </dev/null
}

clears() {
	[ -n "$has_appeared" ] || fail "the warning has not appeared"
	await status_is ".quorum != false and .warnings and all(.warnings[]; .code != \"$code\")"
	has_cleared=1
}

is_healthy() { await status_is .healthy; }

run_case() {
	code=$1 has_appeared='' has_cleared=''
	echo "case $code"
	"case_$code"
	[ -n "$has_cleared" ] || fail "the warning has not cleared"
	echo "passed $code"
}
