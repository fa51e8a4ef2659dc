log_in() { # PORT USER PASSWORD: prints the session's token
	curl -s 127.0.0.1:$1/api/v1/session -d "{\"user\": \"$2\", \"password\": \"$3\"}" | tee body | jq -er .token
}
deletes() { # STATUS PORT TOKEN VOLUME
	test "$(curl -s -o body -w '%{http_code}' -X DELETE -H "Authorization: Bearer $3" 127.0.0.1:$2/api/v2/volumes/$4)" = $1
}
has_event() { on a event list --kind $1 | grep "$2"; }
start_dashboards

# Changes apply at once to the sessions on other hosts.
echo first-secret | on a web user add ann --role operator
ann=$(log_in 2521 ann first-secret)
deletes 404 2521 $ann x
on a web user set ann --role viewer
deletes 403 2521 $ann x
echo second-secret | on a web user password ann
answers 401 2521 $ann v1/status
fails null log_in 2521 ann first-secret
ann=$(log_in 2521 ann second-secret)
on a web user remove ann
answers 401 2521 $ann v1/status
echo second-secret | on a web user add ann --role operator
answers 401 2521 $ann v1/status
if grep -r second-secret a b mds ./*.log; then exit 1; fi

# Commands that run at the same time lose no user.
adding=
for host in a b off; do
	echo third-secret | on $host web user add from-$host --role viewer &
	adding="$adding $!"
done
wait $adding
on a web user list --json | jq -e '.users | length == 4'

# A client-only key reaches neither the users nor the authority, and the leader refuses its events.
fails 'client-only\|server key' on guest web user list
fails 'client-only\|server key' on guest web certificate
fails null log_in 2522 ann second-secret
deletes 403 2522 "$(on guest web token create own --role viewer)" by-guest
await grep 'cannot add requests.*client-only' guest.log
await has_event web-request 'user ann from 127.0.0.1: DELETE /api/v2/volumes/x: refused'
if has_event web-request by-guest; then exit 1; fi
if on a host list | grep '\.web-'; then exit 1; fi

# Without a quorum, a user logs in and sees what is wrong, also after a restart of the dashboard.
log_in 2521 ann second-secret
kill $dashboards $server
wait $dashboards $server
start_dashboards
ann=$(log_in 2521 ann second-secret)
fails null log_in 2521 ann first-secret
answers 200 2521 $ann v1/status
jq -e '.level == "critical"' body
deletes 503 2521 $ann x
start_server
await answers 200 2521 $ann v2/volumes

# A change of the cluster password locks the users, and keeps their roles.
kill $dashboards
wait $dashboards
echo changed | on a auth-node --change-password -P 2>&1 | grep 'users are locked'
start_dashboard a 2520
fails null log_in 2520 ann second-secret
on a web user list | grep 'ann  *operator  *locked'
has_event web-user 'all web users were locked'
echo fourth-secret | on a web user password ann
deletes 404 2520 "$(log_in 2520 ann fourth-secret)" x
