# Copies the program $1 and its libraries into the tree `root`.
add_program() {
	path=$(command -v "$1") || { echo "\`$1\` not found; run \`cargo xtask setup\`" >&2; exit 1; }
	copy=root/usr/local/bin/${1##*/}
	strip -o "$copy" "$path" 2>/dev/null || cp "$path" "$copy"
	for library in $(ldd "$path" 2>/dev/null | grep -o '/[^ ]*'); do
		case $library in
		/lib/* | /lib64/* | /usr/lib/*) cp -nL --parents "$library" root || test -e "root$library" ;;
		*) cp -L "$library" root/usr/lib/x86_64-linux-gnu/ ;;
		esac
	done
}
