# What the kernel's NFS server needs: offsets that outlive a handle, and file handles that outlive the kernel's inode.
mkdir -p "$A/many" "$A/x/y"; echo content >"$A/x/y/file"
(cd "$A/many" && seq 100 | xargs touch)
perl -e 'chdir shift; my $offset = 0;
	for (;;) {
		opendir my $handle, "." or die; seekdir $handle, $offset;
		my @names = grep defined, map scalar(readdir $handle), 1..7 or last;
		$offset = telldir $handle; unlink @names;
	}' "$A/many"
rmdir "$A/many"

# The second mount has never seen these inodes.
perl -e 'my ($here, $there) = @ARGV;
	open my $mount, "<", $there or die;
	my @opened = map {
		my ($path, $handle, $id) = ("$here/$_", pack("Lx132", 128), "\0" x 8);
		syscall($ENV{NAME_TO_HANDLE} + 0, -100, $path, $handle, $id, 0) == 0 or die "name_to_handle_at: $!";
		my $fd = syscall $ENV{OPEN_BY_HANDLE} + 0, fileno $mount, $handle, 0;
		$fd >= 0 or die "open_by_handle_at: $!";
		"/proc/self/fd/$fd"
	} "x/y/file", "x/y";
	open my $file, "<", $opened[0] or die; <$file> eq "content\n" or die;
	readlink($opened[1]) eq "$there/x/y" or die readlink $opened[1]' "$A" "$B"

# The handle of a directory outside a mounted subdirectory is stale.
mkdir -p "$A/x/outside/z" "$L/mnt"
pstorage mount "pstorage://$PSTORAGE_NAME/$0/x/y" "$L/mnt"
fails_with "Stale file handle" perl -e 'my ($path, $there, $handle, $id) = (@ARGV, pack("Lx132", 128), "\0" x 8);
	open my $mount, "<", $there or die;
	syscall($ENV{NAME_TO_HANDLE} + 0, -100, $path, $handle, $id, 0) == 0 or die;
	syscall($ENV{OPEN_BY_HANDLE} + 0, fileno $mount, $handle, 0) >= 0 or die $!' "$A/x/outside/z" "$L/mnt"
umount "$L/mnt"
