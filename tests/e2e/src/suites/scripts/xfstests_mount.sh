# Points xfstests at the directories /test and /scratch of the cluster $CLUSTER, which mount(8) mounts with $OPTIONS.
ln -sf /usr/local/bin/pstorage /sbin/mount.fuse.pstorage
mkdir -p /wrappers /mnt/test /mnt/scratch
# Any unexpected output fails a test. A mount warns on a host that withholds CAP_SYS_RESOURCE, and when the suite repeats
# $OPTIONS in a remount.
cat >/wrappers/mount <<END
#!/bin/sh
{ errors=\$($(command -v mount) "\$@" 2>&1 >&3); status=\$?; } 3>&1
[ -z "\$errors" ] || echo "\$errors" | grep -v -e PR_SET_IO_FLUSHER -e 'a remount leaves' >&2
exit \$status
END
# xfstests expects the type without the subtype.
cat >/wrappers/df <<END
#!/bin/sh
$(command -v df) "\$@" | sed 's/ fuse.pstorage / fuse /'
END
# Such a host cannot raise the hard limit on open files either. The tests that ask for more open as many as it allows.
cat >/wrappers/bash_env <<'END'
ulimit() {
    if [ "$1" = -n ] && [ $# = 2 ]; then
        builtin ulimit -n "$2" 2>/dev/null || builtin ulimit -n hard
    else
        builtin ulimit "$@"
    fi
}
END
chmod +x /wrappers/*
export BASH_ENV=/wrappers/bash_env
export PATH="/wrappers:$PATH" FSTYP=fuse FUSE_SUBTYP=.pstorage TEST_DIR=/mnt/test SCRATCH_MNT=/mnt/scratch
export TEST_DEV="pstorage://$CLUSTER/test" SCRATCH_DEV="pstorage://$CLUSTER/scratch"
export TEST_FS_MOUNT_OPTS="-o suid,dev,$OPTIONS" MOUNT_OPTIONS="-o suid,dev,$OPTIONS"
