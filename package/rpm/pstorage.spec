# `cargo xtask dist` stages the files, and fills in the words between at signs.
Name: pstorage
Version: @VERSION@
Release: 1
Summary: Highly available distributed storage for ordinary Linux hosts
License: @LICENSE@
Requires(pre): /usr/sbin/useradd
Requires(preun): findutils grep sed
Requires(postun): findutils
Recommends: e2fsprogs fuse3 smartmontools
Suggests: cryptsetup
Suggests: bash-completion qemu-img
Suggests: nfs-ganesha nfs-ganesha-vfs samba samba-common-tools

# The staged files are final.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

%description
pstorage combines the disks of several hosts into one shared file system for
virtual machine images and containers. Files are split into chunks that are
replicated across hosts, and metadata is replicated with Raft. When a host
fails, I/O continues and its data is re-replicated automatically.

%install
cp -al "%{stage}/." "%{buildroot}"

%pre
#FUNCTIONS#
create_user

%post
#FUNCTIONS#
if [ "$1" = 1 ]; then
	# These do nothing until a server is registered, or fstab names a cluster.
	systemctl --quiet enable pstorage-mdsd pstorage-csd pstorage-mounts 2>/dev/null || true
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
if [ "$1" = 1 ]; then
	[ ! -d /run/systemd/system ] || systemctl start pstorage-mdsd pstorage-csd pstorage-mounts || true
elif [ -e /etc/pstorage/host.json ]; then
	explain_host_restart
fi

%preun
#FUNCTIONS#
# An upgrade leaves servers, gateways and mounts running.
[ "$1" = 0 ] || exit 0
set -e
check_gateways
# HA resources move to other nodes while this one still has its mounts.
[ ! -d /run/systemd/system ] || systemctl stop pstorage-ha || true
# A busy mount must abort the removal.
pstorage service mounts stop
stop_host
[ ! -d /run/systemd/system ] || systemctl stop pstorage-mounts pstorage-agent || true
for server in mdsd csd; do
	# Exit code 6 means that no server is configured.
	pstorage service $server stop >/dev/null 2>&1 || [ $? -eq 6 ]
done
rm -f /etc/systemd/system/*.wants/pstorage-*.service

%postun
#FUNCTIONS#
return_rings
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%files
%defattr(-,root,root,755)
@FILES@
