serves() { # STATUS AUTHORITY HOST:PORT/PATH [CURL OPTIONS]
	status=$1 authority=$2 url=https://$3
	shift 3
	test "$(curl -s --noproxy '*' -o body -w '%{http_code}' --cacert $authority --connect-to ::192.0.2.1: "$@" $url)" = $status
}
certificate() { openssl s_client -connect 192.0.2.1:2443 </dev/null 2>/dev/null | openssl x509 "$@"; }
fingerprint() { certificate -noout -fingerprint -sha256 | cut -d= -f2; }
is_renewed() { test "$(fingerprint)" != $first; }
is_closed() { test -z "$(ss -Hltn sport = $1)"; }
ip address add 192.0.2.1/32 dev lo
start_dashboard b 2521
other=$!
start_dashboard a 2520
dashboard=$!
token="Authorization: Bearer $(on a web token create prometheus --allow monitor)"

# All hosts share an authority. Only the new port needs a login.
on a web expose --name Storage.example.org >exposed
first=$(fingerprint)
for text in https://storage.example.org:2443 https://192.0.2.1:2443 $first 'web user add'; do grep -F "$text" exposed; done
on b web expose --listen 192.0.2.1:8443 --json | jq -e .serving
on off web certificate >ca.crt
certificate | openssl verify -x509_strict -purpose sslserver -CAfile ca.crt
for place in storage.example.org:2443 192.0.2.1:2443 192.0.2.1:8443; do serves 200 ca.crt $place/metrics -H "$token"; done
serves 000 ca.crt other.example.org:2443/
for path in metrics status.json api/v1/status api/v1/events api/v1/iscsi/targets; do
	serves 401 ca.crt 192.0.2.1:2443/$path -H 'Host: localhost'
	curl -fso body 127.0.0.1:2520/$path
done
serves 200 ca.crt 192.0.2.1:2443/
grep 'Logging in needs JavaScript' body

# A wrong setting leaves the previous one.
fails 'options before' on a web --listen 192.0.2.1 expose
fails 'invalid name' on a web expose --name https://a.example.org
fails 'no unencrypted private key' on a web expose --tls-cert ca.crt --tls-key ca.crt
fails 'choose another port' on a web expose --listen 192.0.2.1:8443
await serves 200 ca.crt storage.example.org:2443/

# The port opens while the cluster is down, and a renewal that is due waits for the cluster.
kill $dashboard $server
wait $dashboard $server
setting=a/clusters/host/web-exposure.json
jq '.issued.time -= 181 * 86400 | .id = 1' $setting >aged
mv aged $setting
start_dashboard a 2520
dashboard=$!
await serves 200 ca.crt 192.0.2.1:2443/api/v1/status -H "$token"
test "$(fingerprint)" = $first
start_server
await is_renewed
serves 200 ca.crt storage.example.org:2443/

# A change of the cluster password replaces the authority, but not a certificate of the user's own.
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=own -addext subjectAltName=DNS:own.example.org -keyout own.key -out own.crt
on b web expose --listen 0.0.0.0:9443 --name own.example.org --tls-cert own.crt --tls-key own.key
is_closed 8443
kill $dashboard $other
wait $dashboard $other
echo changed | on a auth-node --change-password -P
echo changed | on b auth-node -P --host b
start_dashboard a 2520
start_dashboard b 2521
on a web certificate >new.crt
await serves 200 new.crt storage.example.org:2443/
serves 000 ca.crt storage.example.org:2443/
await serves 200 own.crt own.example.org:9443/

on b web expose --off
is_closed 9443
test ! -e b/clusters/host/web-certificate.pem
curl -fso body 127.0.0.1:2521/metrics
on b web expose --off | grep 'not exposed'
