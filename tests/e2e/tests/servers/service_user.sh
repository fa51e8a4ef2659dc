# The user exists only in a throw-away copy of /etc.
mkdir layers
mount -t tmpfs layers layers
mkdir layers/upper layers/work
mount -t overlay etc -o "lowerdir=/etc,upperdir=$PWD/layers/upper,workdir=$PWD/layers/work" /etc
touch layers/program
mount --bind "$P" layers/program
for dir in /run /var/log /var/lib; do mount -t tmpfs -o mode=755 empty $dir; done
touch /run/pstorage-bin
mount --bind layers/program /run/pstorage-bin
P=/run/pstorage-bin
cd /var/lib
umask 022
unset PSTORAGE_CONFIG
rm -rf /etc/pstorage
sed -i /^_pstorage:/d /etc/passwd
ip address add 192.168.0.1/32 dev lo
cluster=/etc/pstorage/clusters/host
user=64321

runs_as() {
	pid=$(cat "$1/lock")
	test "$(stat -c %u /proc/"$pid"/task/* | sort -u)" = "$2"
	[ "$2" = 0 ] || grep 'CapPrm:.0*$' "/proc/$pid/status"
}
make_cs() { $P make-cs --segment 32 --ring 8 --cache 16 -s 72 -r "$@"; }
has_file() { $P fs cat /file | cmp - /bin/cat; }

# An installation from before the user existed.
echo "a test password" | $P make-mds -I -P -a 192.168.0.1 -r mds
$P service mdsd start
mkdir ssd
make_cs cs -j ssd
$P service csd start
runs_as cs 0
$P fs put /bin/cat /file

# Each server migrates at its next start, also after a crash. Other files stay root's, even if links lead to them.
echo "_pstorage:x:$user:$user::/nonexistent:/usr/sbin/nologin" >>/etc/passwd
touch cs/notes secret
ring=$(stat -c %i /dev/shm/pstorage/*)
kill -9 "$(cat cs/lock)"
while $P service csd status; do sleep 0.1; done
$P service csd start
runs_as cs $user
runs_as mds 0
test "$(stat -c '%i %u' /dev/shm/pstorage/*)" = "$ring $user"
has_file
ln -sf /var/lib/secret mds/paths.json
$P service mdsd restart
runs_as mds $user
has_file
test "$(stat -c %u cs/notes secret ssd /etc/pstorage /etc/pstorage/services.json | sort -u)" = 0

# Running servers can read what root writes.
rm $cluster/auth_digest.key
echo "a test password" | $P auth-node -P
test "$(stat -c %u:%a $cluster/auth_digest.key)" = $user:600
$P web --state-dir /var/lib/pstorage-web/host >web.log 2>&1 &
until grep Serving web.log; do kill -0 $!; sleep 0.1; done
test "$(stat -c %u /proc/$!)" = $user
$P web token create alice
test "$(stat -c %u:%a $cluster/web-token-list.json)" = $user:600
$P web expose --json | jq -e .serving
test "$(stat -c %u:%a $cluster/web-certificate.pem)" = $user:600
kill $!
wait $!
test -z "$(find pstorage-web/host -user 0)"

# A server that the user cannot reach stays root until that is corrected.
mkdir -m 700 private
make_cs private/cs
$P service csd start
runs_as private/cs 0
grep "running as root.*/var/lib/private" /var/log/pstorage/csd-host-1026.log
chmod 755 private
$P service csd restart private/cs
runs_as private/cs $user

echo "run-as-root = yes" >/etc/pstorage/cs.config
$P service csd restart
runs_as cs 0
has_file
test -z "$(grep -h 'failed to\|denied' /var/log/pstorage/*.log | grep -v multicast)"
