//! Temporary files for what has to be unpacked before it can be read.
//!
//! The files have no names, so that even a killed process leaves no data behind. `qemu-img` finds them through symbolic
//! links into `/proc`.

use crate::Error;
use crate::stream::{Progress, check_cancelled, read_up_to};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// `/tmp` is often in memory.
const DEFAULT_PARENT: &str = "/var/tmp";
/// Blocks of zeros of this size become holes.
const BLOCK: usize = 64 << 10;
/// This much stays free, or a fiftieth of a small file system. A metadata server may keep its log on the same one.
const RESERVE: u64 = 512 << 20;

pub(crate) struct Scratch<'a> {
    directory: TempDir,
    files: Vec<File>,
    progress: &'a dyn Progress,
}

impl<'a> Scratch<'a> {
    pub fn new(progress: &'a dyn Progress) -> Result<Scratch<'a>, Error> {
        let parent = std::env::var_os("TMPDIR").filter(|path| !path.is_empty()).unwrap_or(DEFAULT_PARENT.into());
        let mut builder = tempfile::Builder::new();
        builder.prefix("pstorage-import-").permissions(Permissions::from_mode(0o700));
        let directory =
            builder.tempdir_in(&parent).map_err(|cause| Error::Scratch { directory: parent.into(), cause })?;
        Ok(Scratch { directory, files: Vec::new(), progress })
    }

    /// Copies `data` to a file in the subdirectory with this number, and returns its path. `name` is one path component.
    pub fn store(&mut self, subdirectory: usize, name: &OsStr, data: &mut dyn Read) -> Result<PathBuf, Error> {
        let root = self.directory.path();
        let failed = |cause| Error::Scratch { directory: root.parent().unwrap_or(root).into(), cause };
        let (file, mut length) = (tempfile::tempfile_in(root).map_err(failed)?, 0);
        loop {
            check_cancelled(self.progress)?;
            let block = read_up_to(data, BLOCK)?;
            if block.is_empty() {
                break;
            }
            if block != [0; BLOCK] {
                require_space(&file).and_then(|()| file.write_all_at(&block, length)).map_err(failed)?;
            }
            length += block.len() as u64;
        }
        let path = root.join(subdirectory.to_string()).join(name);
        file.set_len(length).and_then(|()| link(&file, &path)).map_err(failed)?;
        self.files.push(file);
        Ok(path)
    }
}

fn require_space(file: &File) -> io::Result<()> {
    let space = rustix::fs::fstatvfs(file)?;
    let [free, total] = [space.f_bavail, space.f_blocks].map(|blocks| blocks.saturating_mul(space.f_frsize));
    if free < RESERVE.min(total / 50) { Err(rustix::io::Errno::NOSPC.into()) } else { Ok(()) }
}

fn link(file: &File, path: &Path) -> io::Result<()> {
    path.parent().map(std::fs::create_dir_all).transpose()?;
    // A later member of an archive replaces an earlier one of the same name.
    let _ = std::fs::remove_file(path);
    std::os::unix::fs::symlink(std::fs::canonicalize("/proc/self/fd")?.join(file.as_raw_fd().to_string()), path)
}
