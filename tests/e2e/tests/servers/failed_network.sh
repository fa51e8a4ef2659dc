# A chunk server loses the address that no connection uses.
export PSTORAGE_CONFIG=$PWD/etc
await() { until "$@"; do sleep 0.2; done; }
warns() { "$P" status | grep 'network-down.*198.51.100.2 (chunk server'; }
is_clear() { ! warns; }
for address in 192.0.2.1 192.0.2.2 198.51.100.1 198.51.100.2; do ip address add $address/32 dev lo; done
"$P" make-mds -I --no-password -a 192.0.2.1 --extra-address 198.51.100.1 -r mds
"$P" service mdsd start
"$P" make-cs -a 192.0.2.2 --extra-address 198.51.100.2 -r cs --journal 72 --segment 8 --ring 1 --cache 1
"$P" service csd start
await "$P" status
is_clear

ip address delete 198.51.100.2/32 dev lo
await warns
"$P" status --json >status
grep '"unreachable_addresses":\[{[^]]*"198.51.100.2"' status
ip address add 198.51.100.2/32 dev lo
await is_clear
