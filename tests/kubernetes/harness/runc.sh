#!/bin/sh
# Runs runc, and gives each container its node's boot id. runc refuses mounts below /proc, so a hook makes this one.
hook='{"path":"/bin/busybox","args":["mount","--bind","/run/boot_id","proc/sys/kernel/random/boot_id"]}'
previous=
for argument; do
    if [ "$previous" = --bundle ]; then
        sed -i "1s|^{|{\"hooks\":{\"createContainer\":[$hook]},|" "$argument/config.json"
    fi
    previous=$argument
done
exec runc "$@"
