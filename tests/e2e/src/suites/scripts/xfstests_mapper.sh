# The guest has no udev, so a wrapper of dmsetup maintains the links in /dev/mapper. The suite needs links, not device nodes.
mkdir -p /run/bin /dev/mapper
printf '#!/bin/sh\n%s "$@" || exit\n' "$(command -v dmsetup)" >/run/bin/dmsetup
cat >>/run/bin/dmsetup <<'END'
for link in /dev/mapper/*; do [ -e "$link" ] || rm -f "$link"; done
for device in /dev/dm-*; do
	[ -b "$device" ] || continue
	read -r name <"/sys/block/${device#/dev/}/dm/name"
	[ -L "/dev/mapper/$name" ] || ln -sf "$device" "/dev/mapper/$name"
done
END
chmod +x /run/bin/dmsetup
export PATH="/run/bin:$PATH"
