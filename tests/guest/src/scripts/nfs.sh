# Follows prepare.sh, and adds the programs of the kernel's NFS server.
libraries=$(apt-cache depends nfs-kernel-server | sed -n 's/.*Depends: \(lib\(event\|sqlite\|tirpc\|wrap\).*\)/\1/p')
apt-get download -qq nfs-kernel-server libtirpc-common $libraries
for package in *.deb; do dpkg-deb -x "$package" unpacked; done
export LD_LIBRARY_PATH="$PWD/unpacked/usr/lib/x86_64-linux-gnu:$PWD/unpacked/lib/x86_64-linux-gnu"
for program in exportfs rpc.mountd rpc.nfsd nfsdcld; do add_program "$(unpacked $program)"; done
cp unpacked/etc/netconfig root/etc/
mkdir -p root/var/lib/nfs/rpc_pipefs root/var/lib/nfs/nfsdcld
touch root/var/lib/nfs/etab root/var/lib/nfs/rmtab
rm -r ./*.deb unpacked
