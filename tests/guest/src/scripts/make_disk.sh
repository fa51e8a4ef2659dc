# Builds root.raw from the tree in the cache $1, the text $2 of the init script, and the programs that follow.
rm -rf root root.raw
cp -a "$1/root" root
printf %s "$2" >root/init
chmod +x root/init
shift 2
for program; do add_program "$program"; done
# Without assume_storage_prezeroed, the guest would zero the inode tables in the background.
mkfs.ext4 -q -b 4096 -E assume_storage_prezeroed=1 -d root root.raw 1G
rm -r root
