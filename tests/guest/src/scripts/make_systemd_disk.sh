# Builds root.raw from the Debian system in $1, and adds a unit that runs the text $2.
printf '#!/bin/sh\nexec /lib/systemd/systemd\n' >"$1/init"
printf %s "$2" >"$1/opt/commands.sh"
chmod +x "$1/init"
cat >"$1/etc/systemd/system/commands.service" <<END
[Service]
RuntimeDirectory=commands
ExecStart=/bin/sh /opt/commands.sh
END
ln -sf ../commands.service "$1/etc/systemd/system/multi-user.target.wants/"
rm -f root.raw
mkfs.ext4 -q -b 4096 -E assume_storage_prezeroed=1 -d "$1" root.raw 4G
