# The accounts that xfstests switches to.
id=61000
for user in fsgqa fsgqa2 123456-fsgqa; do
	id=$((id + 1))
	grep -q "^$user:" /etc/passwd && continue
	echo "$user:*:$id:$id::/tmp:/bin/bash" >>/etc/passwd
	echo "$user:x:$id:" >>/etc/group
done
