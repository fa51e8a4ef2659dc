# Precedes each script. $A and $B are its directory on the two mounts, and $L is a local one.
A=$PWD/a/$0 B=$PWD/b/$0 L=$PWD/$0 PSTORAGE=$1 PATH=$PATH:/usr/sbin:/sbin
export OPEN_TREE=$2 MOUNT_SETATTR=$3 MOVE_MOUNT=$4 NAME_TO_HANDLE=$5 OPEN_BY_HANDLE=$6 MMAP=$7 READ=$8
# The processes of other tests' mounts cannot exit while this namespace has a copy.
findmnt -rn -t fuse.pstorage -o TARGET | grep -vF "$PWD/" | xargs -r umount -cl || true
umask 022
mkdir "$A" "$L"
pstorage() { "$PSTORAGE" "$@"; }
as_user() { id=$1; shift; setpriv --reuid "$id" --regid "$id" --clear-groups "$@"; }
# fails_with TEXT COMMAND...
fails_with() {
	text=$1; shift
	if "$@" 2>"$L/error"; then return 1; fi
	grep -F "$text" "$L/error" >&2
}
eventually() {
	for _ in $(seq 300); do eval "$1" && return; sleep 0.1; done
	return 1
}
