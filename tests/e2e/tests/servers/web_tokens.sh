old_token() { # HOST NAME SECRET: writes the file of release 0.3
	hash=$(printf %s $3 | sha256sum | cut -c1-64)
	echo "{\"version\": 1, \"tokens\": [{\"name\": \"$2\", \"created\": 1700000000, \"sha256\": \"$hash\"}]}" >$1/clusters/host/web-tokens.json
}
lists() { test "$(on $1 web token list --json | jq -r '[.tokens[] | .name + ":" + .state] | sort | join(" ")')" = "$2"; }

old_token b old pst_old
old_token off old pst_old
old_token guest own pst_own
start_dashboards

# Tokens belong to the cluster, including those of release 0.3, but not those of a client-only host.
new=$(on a web token create new)
brief=$(on b web token create brief --expires 1s)
answers 200 2521 $new v2/volumes
await answers 200 2520 pst_old v2/volumes
await answers 401 2520 $brief v2/volumes
own=$(on guest web token create second)
for token in pst_own $own; do
	answers 200 2522 $token v1/status
	answers 401 2520 $token v1/status
done
lists a 'brief:expired new:valid old:valid'
lists guest 'own:local second:local'
if grep -r $new a b mds; then exit 1; fi

# A mount can neither read nor write the list, even with a server key.
mkdir mnt
on a mount mnt
test -f mnt/.hosts/.web-tokens
fails 'not supported\|not permitted\|denied' getfattr -n system.pstorage.web-tokens mnt/.hosts/.web-tokens
fails 'not supported\|not permitted\|denied' setfattr -n system.pstorage.web-tokens -v {} mnt/.hosts/.web-tokens
umount mnt

# A revocation applies at once on other hosts, and a host that was offline does not undo it.
on a web token revoke old
answers 401 2521 pst_old v1/status
lists off 'brief:expired new:valid'
on a get-event --kind token | grep 'web token `old` was revoked'

# During an outage, a token shows what is wrong, and no more.
answers 200 2521 $new v1/status
kill $server
wait $server
await answers 503 2521 $new v2/volumes
jq -e '.error.kind == "no-quorum"' body
answers 200 2521 $new v1/status
jq -e '.level == "critical"' body
answers 401 2521 pst_old v1/status
outage=$(on b web token create outage)
answers 200 2521 $outage v1/status
start_server
await answers 200 2520 $outage v2/volumes

# A password change ends all tokens, also those that the cluster has never seen.
old_token off unseen pst_unseen
kill $dashboards
wait $dashboards
echo changed | on a auth-node --change-password -P
for host in b off; do echo changed | on $host auth-node -P --host $host; done
echo changed | on guest auth-node -P --client-only --host guest
start_dashboards
answers 401 2520 $new v2/volumes
for host in off b a guest; do lists $host ''; done
answers 401 2521 $outage v1/status
answers 401 2522 pst_own v1/status
later=$(on off web token create new)
await answers 200 2521 $later v2/volumes
