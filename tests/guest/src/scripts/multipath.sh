# Follows prepare.sh, and adds what a guest needs to run multipathd and fence_scsi.
packages="multipath-tools liburcu8 libaio1 libedit2 libjson-c5 libkmod2 udev dmsetup libdevmapper1.02.1 sg3-utils fence-agents
	python3-minimal python3-pexpect python3-ptyprocess python3-pycurl libcurl3-gnutls"
packages="$packages $(apt-cache depends sg3-utils | sed -n 's/.*Depends: \(libsgutils.*\)/\1/p')"
python=$(apt-cache depends python3-minimal | sed -n 's/.*Depends: \(python3\.[0-9]*\)-minimal/\1/p')
apt-get download -qq $packages "$python-minimal" "lib$python-minimal" "lib$python-stdlib"
for package in *.deb; do dpkg-deb -x "$package" root; done
rm -r ./*.deb root/usr/share/doc root/usr/share/man root/etc/init.d
# The other rules start programs that the guest does not have.
find root -name '*.rules' | grep -Ev -- '-(dm|dm-notify|dm-mpath|persistent-storage)\.rules$' | xargs rm

programs=$(find root -type f \( -name 'multipath*' -o -name mpathpersist -o -name udevadm -o -name scsi_id -o -name dmsetup \
	-o -name 'sg_*' -o -name "$python" -o -name '*.cpython-*.so' \))
libraries=$(LD_LIBRARY_PATH=root/lib:root/lib/x86_64-linux-gnu:root/usr/lib/x86_64-linux-gnu ldd $programs 2>/dev/null |
	sed -n 's|.* => \(/[^ ]*\).*|\1|p' | sort -u)
cp -nL --parents $libraries root || true
# The C library loads this one when a thread is cancelled.
cp -L --parents /lib/x86_64-linux-gnu/libgcc_s.so.1 root

mkdir -p root/etc/multipath
for program in multipath multipathd mpathpersist udevadm dmsetup sg_persist sg_stpg sg_turs sg_vpd fence_scsi; do
	ln -s "$(cd root && find . -path '*bin/*' -name $program ! -path './usr/local/*' | cut -c2- | head -1)" root/usr/local/bin/
done
cat >root/usr/local/bin/start-multipath <<'END'
#!/bin/sh -e
modprobe -a iscsi_tcp sd_mod scsi_dh_alua dm_multipath dm_service_time
/lib/systemd/systemd-udevd --daemon
multipathd
iscsid
END
chmod +x root/usr/local/bin/start-multipath
