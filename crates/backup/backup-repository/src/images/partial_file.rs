//! The image file of a restore, which gets its name only once it is complete.
//!
//! Its temporary name depends only on the destination, so the next attempt finds what a killed one has left.

use super::restore::{EarlierAttempt, Sink};
use crate::{Error, Id, Result};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::unistd::{Whence, geteuid, lseek};
use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Dropping it leaves the file for the next attempt.
pub struct PartialFile {
    file: File,
    temporary: PathBuf,
    destination: PathBuf,
}

/// Creates a sparse file, which appears only once `fill` has succeeded and it is durable. An existing file is never replaced.
pub fn create_image_file(path: &Path, size: u64, fill: impl FnOnce(&dyn Sink) -> Result<()>) -> Result<()> {
    let partial = PartialFile::open(path, 0)?;
    let result = partial.file.set_len(size).map_err(|error| failure(path, error)).and_then(|()| fill(&partial));
    // The original error matters more.
    result.and_then(|()| partial.publish()).inspect_err(|_| _ = partial.remove())
}

fn failure(path: &Path, error: io::Error) -> Error {
    Error::Sink(io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

impl PartialFile {
    /// Returns the name that the file has until it is complete.
    pub fn temporary_path(destination: &Path) -> PathBuf {
        let hash = Id::of(destination.file_name().unwrap_or_default().as_bytes());
        destination.with_file_name(format!("pstorage-restore-{hash:.16}"))
    }

    /// Opens or creates the file, and locks it. It keeps its data if it has this size already.
    pub fn open(destination: &Path, size: u64) -> Result<PartialFile> {
        if destination.symlink_metadata().is_ok() {
            return Err(failure(destination, io::Error::new(io::ErrorKind::AlreadyExists, "the file already exists")));
        }
        let temporary = Self::temporary_path(destination);
        let file = open_private(&temporary, size).map_err(|error| failure(&temporary, error))?;
        Ok(PartialFile { file, temporary, destination: destination.into() })
    }

    /// Makes the file durable, and gives it its name.
    pub fn publish(&self) -> Result<()> {
        let directory = self.destination.parent().filter(|parent| !parent.as_os_str().is_empty());
        let publish = || {
            self.file.sync_all()?;
            let mut temporary = tempfile::TempPath::try_from_path(&self.temporary)?;
            temporary.disable_cleanup(true);
            temporary.persist_noclobber(&self.destination).map_err(|refused| refused.error)?;
            File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
        };
        publish().map_err(|error| failure(&self.destination, error))
    }

    pub fn remove(&self) -> Result<()> {
        fs::remove_file(&self.temporary).map_err(|error| failure(&self.temporary, error))
    }
}

/// In a shared directory, another user can take the name first.
fn open_private(path: &Path, size: u64) -> io::Result<File> {
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
    let mut options = File::options();
    options.read(true).write(true).mode(0o600).custom_flags(flags);
    let (file, is_new) = match options.clone().create_new(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (options.open(path)?, false),
        result => (result?, true),
    };
    // A file system without locks only lacks this protection.
    let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    let metadata = file.metadata()?;
    // The holder of the lock may have just renamed the file.
    if is_locked || !path.symlink_metadata().is_ok_and(|named| named.ino() == metadata.ino()) {
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, "another restore is writing this file"));
    }
    let is_own = metadata.is_file() && metadata.nlink() == 1 && metadata.uid() == geteuid().as_raw();
    if !is_new && !is_own {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "it does not belong to a restore of this user; remove it",
        ));
    }
    if metadata.len() != size {
        file.set_len(0)?;
        file.set_len(size)?;
    }
    Ok(file)
}

impl Sink for PartialFile {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }
}

impl EarlierAttempt for PartialFile {
    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        let mut end = 0;
        loop {
            let start = match lseek(&self.file, end, Whence::SeekData) {
                Err(Errno::ENXIO) => return Ok(()),
                result => result?,
            };
            end = lseek(&self.file, start, Whence::SeekHole)?;
            visit(start.cast_unsigned()..end.cast_unsigned());
        }
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}
