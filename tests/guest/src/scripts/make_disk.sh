# Builds root.raw from the trees in the caches $1 and $2, the text $3 of the init script, and the programs that follow.
rm -rf root root.raw
cp -a "$1/root" root
[ -z "$2" ] || cp -a --remove-destination "$2/root/." root
printf %s "$3" >root/init
chmod +x root/init
shift 3
for program; do add_program "$program"; done
# Without assume_storage_prezeroed, the guest would zero the inode tables in the background.
mkfs.ext4 -q -b 4096 -E assume_storage_prezeroed=1 -d root root.raw 1G
rm -r root
