# Bash functions for the other scripts. $OUT is a directory that all hosts see. Its file `json` is a sequence of JSON
# values, in which a string names the source of the values that follow it.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
export PSTORAGE_NO_WATCHDOG=1 PSTORAGE_FIND_BY=list TZ=UTC XDG_CACHE_HOME=$PWD/cache
WEB=http://127.0.0.1:2520

# Writes the file `image`, which has 256 different blocks and compresses well.
write_image() { seq -f %04095.0f 256 >image; }

# keep SOURCE [FILE]: adds the JSON values in a file, or those of the last command.
keep() { printf '"%s"\n%s\n' "$1" "$(<"${2:-last.json}")" >>"$OUT/json"; }

# exits CODE COMMAND [ARGUMENT...]: runs a command with --json, and keeps what it prints.
exits() {
	local code=0
	pstorage $2 --json "${@:3}" >last.json || code=$?
	if [ $code != "$1" ]; then
		echo "\`${*:2}\` has exited with $code instead of $1: $(<last.json)" >&2
		return 1
	fi
	keep "$2"
}

# show COMMAND [ARGUMENT...]: the same for a command that succeeds.
show() { exits 0 "$@"; }

# retry PROGRAM [ARGUMENT...]: repeats a program until it succeeds. The limit only guards against hangs.
retry() {
	local end=$((SECONDS + 90))
	until "$@" 2>retry.log; do
		if [ $SECONDS -gt $end ]; then
			echo "timed out waiting for: $*: $(cat retry.log last.json)" >&2
			return 1
		fi
		sleep 0.2
	done
}

# prints CONDITION PROGRAM [ARGUMENT...]: whether a program's output satisfies a condition of jq, whatever its exit code.
prints() {
	"${@:2}" >last.json || true
	[ -s last.json ] && jq -e "$1" last.json >/dev/null
}

# await CONDITION COMMAND [ARGUMENT...]: keeps the first output that satisfies the condition.
await() {
	retry prints "$1" pstorage $2 --json "${@:3}"
	keep "$2"
}

# pick FILTER COMMAND [ARGUMENT...]: keeps what a filter of jq leaves of the output.
pick() {
	pstorage $2 --json "${@:3}" | jq "$1" >last.json
	keep "$2"
}

# serve COMMAND [ARGUMENT...]: starts a command in the background as $SERVER, and keeps the line that reports its readiness.
serve() {
	local output="${1// /-}.json"
	: >"$output"
	pstorage $1 --json "${@:2}" >>"$output" 2>"${1// /-}.log" &
	SERVER=$!
	retry test -s "$output"
	head -n 1 "$output" >last.json
	keep "$1"
}

# Stops the command that `serve` has started last.
stop_server() {
	kill $SERVER
	wait $SERVER || true
}

# request METHOD PATH [BODY]: prints the response of the dashboard's API, with the token in the file `token`.
request() {
	curl -sS --noproxy '*' -X "$1" -H "Authorization: Bearer $(<token)" ${3:+-d "$3"} "${@:4}" "$WEB/api/v1/$2"
}

# route METHOD PATH [BODY]: keeps the response to a request that succeeds.
route() {
	request "$1" "$2" "${3:-}" --fail-with-body >last.json
	keep "$1 /api/v1/${2%%\?*}"
}

# await_route CONDITION PATH: keeps the first response that satisfies the condition.
await_route() {
	retry prints "$1" request GET "$2"
	keep "GET /api/v1/${2%%\?*}"
}

# metrics PROCESS ADDRESS [PATTERN...]: keeps the first page of metrics that matches all patterns.
metrics() {
	retry has_metrics "$@"
	cat metrics.txt >>"$OUT/$1.metrics"
}

has_metrics() {
	local pattern
	curl -sSf --noproxy '*' "http://$2/metrics" >metrics.txt || return
	for pattern in "${@:3}"; do
		grep -q "^pstorage_$pattern" metrics.txt || { echo "no metric matches $pattern" >&2; return 1; }
	done
}
