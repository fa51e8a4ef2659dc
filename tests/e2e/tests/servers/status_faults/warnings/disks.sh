# Three hosts whose chunk servers have disks of their own.
cat >bin/smartctl <<END
#!/bin/sh
if [ -e $PWD/\${3##*/}.failing ]; then passed=false; else passed=true; fi
echo '{"model_name": "ACME HD", "smart_status": {"passed": '\$passed'}}'
END
chmod +x bin/smartctl
create_cluster 3 0 3:2
for n in 1 2 3; do
	mount_disk disk$n
	add_cs $n disk$n/cs
done
is_healthy
pstorage volume import vm data --format raw
start_gateway

is_intact() { pstorage volume export -q vm - | cmp - data; }

# Writes to a volume of its own until the file `stop` exists.
start_load() {
	rm -f stop
	pstorage volume create "$code" --size 4M
	until [ -e stop ]; do io "$code" 'write -f 0 4M' >/dev/null || :; done &
	load=$!
}

stop_load() {
	touch stop
	wait $load
}

case_cs-slow() {
	start_load
	until [ -e stop ]; do
		fsfreeze -f disk1
		sleep 0.8
		fsfreeze -u disk1
		sleep 0.02
	done &
	appears 'on h1'
	stop_load
	wait $!
	follow 'disk replace' "PATH=$PWD/new1"
	clears
	is_healthy
	is_intact
}

case_disk-failing() {
	touch "$(basename "$(findmnt -no SOURCE disk2)").failing"
	on h2 pstorage disk monitor --interval 1s >monitor.log 2>&1 &
	appears
	follow 'disk replace' "PATH=$PWD/new2"
	clears
	is_healthy
	is_intact
}

case_cs-error() {
	start_load
	# EXT4_IOC_SHUTDOWN, as after I/O errors.
	perl -e 'open(D, "<", "disk3") && ioctl(D, 0x8004587D, my $flags = pack("L", 2)) or die $!'
	appears 'redundancy of volumes'
	stop_load
	is_only_cause
	follow 'disk replace' "PATH=$PWD/new3"
	clears
	is_healthy
	is_intact
}
