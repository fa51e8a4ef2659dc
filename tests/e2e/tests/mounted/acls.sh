# Access control lists are copied, enforced on every mount, and inherited.
echo secret >"$L/file"; chmod 600 "$L/file"; setfacl -m u:1234:rw "$L/file"
cp -a "$L/file" "$A/file"
test "$(getfacl -cnp "$B/file")" = "$(getfacl -cnp "$L/file")"
as_user 1234 cat "$B/file"
fails_with "Permission denied" setpriv --reuid 1235 --regid 0 --clear-groups cat "$B/file"
chmod g-r "$A/file"
fails_with "Permission denied" as_user 1234 cat "$B/file"

mkdir "$A/shared"; setfacl -d -m u:1234:rwx,o::- "$A/shared"
(umask 077; mkdir "$B/shared/sub"; touch "$B/shared/sub/new" "$B/plain")
test "$(stat -c %a "$A/shared/sub" "$A/shared/sub/new" "$A/plain" | xargs)" = "770 660 600"
getfacl -np "$B/shared/sub/new" | grep user:1234:rwx
as_user 1234 sh -c "echo x >>$A/shared/sub/new"
setfacl -b "$B/shared/sub"
fails_with "Permission denied" as_user 1234 ls "$A/shared/sub"
