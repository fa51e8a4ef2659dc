#!/bin/sh
# The guest's first process. It continues with commands.sh.
export PATH=/usr/local/bin:/bin HOME=/root
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
mkdir /dev/shm
for dir in /run /tmp /dev/shm; do mount -t tmpfs tmp $dir; done
mkdir /run/lock /run/commands
ln -s /proc/self/fd /dev/fd
hostname guest
ip link set lo up
