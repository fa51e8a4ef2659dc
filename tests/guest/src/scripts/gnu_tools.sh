# Follows prepare.sh, and adds this host's GNU programs, Perl and file system tools, which replace the applets of busybox.
packages="bash coreutils diffutils findutils grep sed gawk bc perl-base util-linux mount bsdextrautils procps psmisc
	attr acl libcap2-bin xfsprogs e2fsprogs dmsetup"
files=$(dpkg -L $packages) || { echo "run \`apt-get install" $packages "\`" >&2; exit 1; }
# The guest has no PAM, and no need for a second init.
programs="$(echo "$files" | grep -E '^(/usr)?/s?bin/' | grep -vE '/(su|runuser|switch_root)$') /usr/bin/getconf"
cp -L --remove-destination $programs root/usr/local/bin/
libraries=$(ldd $programs 2>/dev/null | grep '^[[:space:]]' | grep -o '/[^ ]*' | sort -u)
cp -L --parents $libraries root
cp -r --parents /usr/lib/x86_64-linux-gnu/perl-base root
ln -s gawk root/usr/local/bin/awk
ln -s local/bin root/usr/bin
ln -s ../usr/local/bin/bash root/bin/bash
