# Hosts `a` and `b` have server keys and dashboards. `off` has a server key and is mostly offline; `guest` has a client-only key.
on() {
	host=$1
	shift
	PSTORAGE_CONFIG=$PWD/$host "$P" "$@"
}
await() { until "$@"; do sleep 0.1; done; }
fails() {
	pattern=$1
	shift
	if "$@" >out 2>&1 </dev/null; then exit 1; fi
	grep "$pattern" out
}
start_server() {
	PSTORAGE_CONFIG=$PWD/a "$P" mdsd -r mds >mds.log 2>&1 &
	server=$!
	await grep -q 'leading in term' mds.log
}
start_dashboard() { # HOST PORT
	: >$1.log
	PSTORAGE_CONFIG=$PWD/$1 "$P" web --listen $2 >$1.log 2>&1 &
	await grep -q Serving $1.log
}
start_dashboards() {
	dashboards=
	for place in a:2520 b:2521 guest:2522; do
		: >${place%:*}.log
		PSTORAGE_CONFIG=$PWD/${place%:*} "$P" web --listen ${place#*:} --require-login >${place%:*}.log 2>&1 &
		dashboards="$dashboards $!"
	done
	for host in a b guest; do await grep -q Serving $host.log; done
}
answers() { # STATUS PORT TOKEN PATH
	test "$(curl -s -o body -w '%{http_code}' -H "Authorization: Bearer $3" 127.0.0.1:$2/api/$4)" = $1
}

for host in a b off guest; do
	mkdir -p $host/clusters/host
	echo 127.0.0.1:2510 >$host/clusters/host/bs.list
done
echo password | on a make-mds -I -P -a 127.0.0.1 -r mds
start_server
for host in b off; do echo password | on $host auth-node -P --host $host; done
echo password | on guest auth-node -P --client-only --host guest
