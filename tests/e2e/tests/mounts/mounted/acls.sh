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

# The file commands give a mask to no group, and respect a default list.
mkdir "$A/tree"; cp -a "$L/file" "$A/tree"
pstorage fs cp -r /acls/tree /acls/copy; pstorage fs cp /acls/tree/file /acls/single; pstorage fs get -r /acls/tree "$L"
pstorage fs cp -a /acls/tree /acls/archive; pstorage fs mkdir /acls/shared/made; pstorage fs mkdir /acls/made
test "$(stat -c %a "$B/copy/file" "$B/single" "$L/tree/file" "$B/shared/made" "$B/made" | xargs)" = "600 600 600 770 755"
test "$(getfacl -cnp "$B/archive/file")" = "$(getfacl -cnp "$L/file")"
