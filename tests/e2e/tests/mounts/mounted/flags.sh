# The immutable and append-only flags hold on another mount, also for a file that is already open there.
echo one >"$B/file"
exec 3>>"$B/file"
chattr +i "$A/file"
lsattr -l "$B/file" | grep Immutable
fails_with "not permitted" dd if=/dev/zero count=1 >&3
for command in "rm -f" "chmod 600" "truncate -s 0" "tee -a"; do fails_with "not permitted" $command "$B/file"; done
chattr -i +a "$A/file"
echo two >&3
echo three >>"$A/file"
fails_with "not permitted" dd if=/dev/zero of="$B/file" count=1 conv=notrunc
fails_with "not permitted" mv "$B/file" "$B/other"
test "$(xargs <"$B/file")" = "one two three"
# A store through a mapping does not stay in the page cache.
perl -e 'open my $file, "+>>", shift or die;
	my $address = syscall $ENV{MMAP} + 0, 0, 3, 3, 1, fileno $file, 0;
	open my $zero, "<", "/dev/zero" or die; syscall($ENV{READ} + 0, fileno $zero, $address, 3) == 3 or die' "$B/file"
eventually 'test "$(head -c 3 "$B/file")" = one'
fails_with "not supported" chattr +d "$A/file"
touch "$A/own"; chown 1234 "$A/own"
fails_with "not permitted" as_user 1234 chattr +i "$A/own"
chattr +i "$A"
fails_with "not permitted" touch "$B/new"
chattr -R -ia "$B"
rm "$A/file"
