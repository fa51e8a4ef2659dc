# Holes do not count as allocated, and fallocate checks the free space.
pstorage set-attr "$A" chunk-size=1M
allocated() { du -k "$1" | cut -f1; }
truncate -s 1G "$A/image"
test "$(allocated "$A/image")" = 4
dd if=/dev/urandom of="$A/image" bs=1M count=2 seek=500 conv=notrunc,fsync
test "$(allocated "$A/image")" = 2048
test "$(allocated "$B/image")" = 2048
tar -C "$B" -Scf "$L/image.tar" image
test "$(stat -c %s "$L/image.tar")" -lt 3000000
head -c 1500000 /dev/urandom >"$A/dense"
test "$(allocated "$B/dense")" = 1465
fails_with "No space left" fallocate -l 1P "$A/dense"
fails_with "No space left" fallocate -n -l 1P "$A/dense"
fails_with "No space left" fallocate -z -l 1P "$A/dense"
fallocate -l 2M "$A/dense"
test "$(stat -c %s "$B/dense")" = 2097152
fallocate -z -o 1M -l 2M "$A/dense"
test "$(stat -c %s "$B/dense")" = 3145728
cmp -i 1048576:0 -n 2097152 "$B/dense" /dev/zero

# When fallocate returns, its growth counts towards the quota on every host, and writes to the range cannot exceed the quota.
mkdir "$A/limited"
pstorage set-attr "$A/limited" quota-bytes=4M
fallocate -l 3M "$A/limited/first"
fails_with "Disk quota exceeded" fallocate -l 2M "$B/limited/second"
fails_with "Disk quota exceeded" fallocate -n -l 2M "$B/limited/second"
fails_with "Disk quota exceeded" dd if=/dev/zero of="$B/limited/second" bs=64k count=32
dd if=/dev/urandom of="$A/limited/first" bs=1M count=3 conv=notrunc,fsync

# fallocate never cuts off what another host writes meanwhile.
: >"$A/shared"
perl -e 'open my $f, "+<", $ARGV[0] or die $!; for (1 .. 60) {
	sysseek $f, $_ * 4096, 0; syswrite $f, "x" or die $!; select undef, undef, undef, 0.01 }' "$B/shared" &
for _ in $(seq 20); do fallocate -l "$(($(stat -c %s "$A/shared") + 1))" "$A/shared"; done
wait $!
test "$(tr -cd x <"$A/shared" | wc -c)" = 60
