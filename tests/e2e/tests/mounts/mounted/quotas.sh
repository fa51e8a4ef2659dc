# Quotas on bytes and files hold on every mount.
mkdir "$A/limited"
pstorage set-attr "$A/limited" quota-bytes=1M quota-files=3
head -c 524288 /dev/zero >"$B/limited/first"
fails_with "Disk quota exceeded" dd if=/dev/zero of="$B/limited/second" bs=64k count=100
test "$(stat -c %s "$A/limited/second")" = 524288
pstorage get-attr --json "$A/limited" | grep '"used-bytes": *1048576'
fails_with "Disk quota exceeded" truncate -s 1M "$A/limited/first"
echo x >"$A/outside"
fails_with "Disk quota exceeded" mv "$A/outside" "$A/limited"
fails_with "cross-device" ln "$A/outside" "$A/limited"
touch "$A/limited/third"
fails_with "Disk quota exceeded" mkdir "$B/limited/fourth"
truncate -s 0 "$A/limited/first"
head -c 524288 /dev/zero >"$B/limited/third"
eventually 'pstorage get-event | grep "/quotas/limited holds"'
pstorage set-attr "$A" quota-files=10; pstorage set-attr "$A/limited" quota-bytes=none quota-files=100
test "$(df --output=iused,iavail "$B/limited" | tail -1 | xargs)" = "3 5"
head -c 1048576 /dev/zero >>"$B/limited/third"
fails_with "not a directory" pstorage set-attr "$A/outside" quota-files=1
