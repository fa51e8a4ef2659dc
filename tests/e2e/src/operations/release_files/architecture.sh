# Usage: architecture.sh DIST MACHINE
#
# Checks the files of one architecture in the output of `cargo xtask dist`. MACHINE is x86_64 or aarch64. It unpacks them in the
# current directory.
set -eux
dist=$1 machine=$2 source=$(dirname "$0")/../../../../..
case $machine in
x86_64) arch=amd64 ;;
aarch64) arch=arm64 ;;
esac
mkdir "$arch" && cd "$arch" && mkdir layout image

deb=$(echo "$dist"/pstorage_*_$arch.deb)
test "$(dpkg-deb -f "$deb" Architecture)" = $arch
dpkg-deb -f "$deb" Depends | grep -E '^libc6 \(>= [0-9.]+\), libgcc-s1 \(>= [0-9.]+\), '
rpm=$(echo "$dist"/*."$machine".rpm)
test "$(rpm --root "$PWD/rpm" -qp --queryformat '%{ARCH}' "$rpm")" = "$machine"
rpm --root "$PWD/rpm" -qp --requires "$rpm" | grep '^libc.so.6(GLIBC_.*(64bit)$'

tar -xf "$dist"/pstorage-*.tar -C layout
(cd layout/blobs/sha256 && for blob in *; do echo "$blob  $blob"; done | sha256sum -c --quiet)
blob() { echo "layout/blobs/sha256/$(jq -er "$1 | .digest[7:]" "$2")"; }
index=layout/index.json
if jq -e '.manifests[0].mediaType | contains("index")' $index; then index=$(blob '.manifests[0]' $index); fi
manifest=$(blob ".manifests[] | select(.platform.architecture == \"$arch\")" "$index")
test "$(jq -r .architecture "$(blob .config "$manifest")")" = $arch
tar -xf "$(blob '.layers[0]' "$manifest")" -C image

in_image() {
	if [ "$machine" = "$(uname -m)" ]; then
		chroot image "$@"
	else
		program=$1
		shift
		(cd image && "qemu-$machine" -L "$PWD" ".$program" "$@")
	fi
}
in_image /usr/bin/pstorage --version
loader=$(cd image && find lib* -name 'ld-linux*' | head -1)
for program in $(cd image && echo bin/* sbin/* usr/bin/*); do in_image "/$loader" --list "/$program" >/dev/null; done
truncate -s 300M image/disk
in_image /sbin/mkfs.ext4 -q disk
in_image /sbin/e2fsck -fn disk
in_image /sbin/mkfs.xfs -qf disk
test "$(in_image /sbin/blkid -p -o value -s TYPE disk)" = xfs
rm image/disk
grep -q 'BEGIN CERTIFICATE' image/etc/ssl/certs/ca-certificates.crt
# A kernel with pages of 64 KiB cannot load segments with a smaller alignment.
[ $arch != arm64 ] || test "$(readelf -lW image/usr/bin/pstorage | awk '$1 == "LOAD" { print $NF }' | sort -u)" = 0x10000

# All packages have the binary that the bill of materials describes.
bill=$(echo "$dist"/*-"$machine".cdx.json)
hash=$(jq -er '.components[] | select(."bom-ref" == "binary") | .hashes[0].content' "$bill")
sha256sum image/usr/bin/pstorage | grep "^$hash "
dpkg-deb --fsys-tarfile "$deb" | tar -xO ./usr/bin/pstorage | sha256sum | grep "^$hash "
tar -xOf "$dist"/*-"$machine".tar.gz --wildcards '*/bin/pstorage' | sha256sum | grep "^$hash "
rpm --root "$PWD/rpm" -qp --dump "$rpm" | grep "^/usr/bin/pstorage .* $hash "

components() { jq -r --arg type "pkg:$1/" ".components[] | select(.purl // \"\" | startswith(\$type)) | $2" "$bill"; }
test "$( (components deb .name && echo pstorage) | sort)" = "$(ls image/usr/share/doc | sort)"
components cargo .name >crates
grep -x raft crates
# These are only for tests, for the compiler, and for another system.
test -z "$(grep -x -e loom -e serde_derive -e windows-sys crates)"
components cargo '"checksum = \"\(.hashes[0].content)\""' >checksums
test "$(grep -cxFf checksums "$source/Cargo.lock")" = "$(wc -l <crates)"
