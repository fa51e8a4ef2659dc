# Runs the commands that arrive on the second serial port; shell.rs describes the protocol.
# It runs in dash, because `read` in busybox drops its input when a child exits.
exec 3<>/dev/ttyS1
stty raw -echo <&3
echo "0 0 0" >&3
while read -r id script <&3; do
	(
		file=/run/commands/$id
		printf "$script" >"$file"
		/bin/sh -e "$file" >"$file.output" 2>&1 </dev/null 3>&-
		status=$?
		# A background process may still be appending to the output.
		cp "$file.output" "$file"
		echo "$id $status $(wc -c <"$file")" | cat - "$file" >"$file.reply"
		cat "$file.reply" >&3
	) &
done
