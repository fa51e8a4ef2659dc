//! Copies a volume into a disk image.

use super::pipeline::{PIECE, Pipeline, nonzero_runs};
use super::{image, sparse};
use crate::Engines;
use crate::snapshots::{damage, devices};
use crate::volumes::{self, VolumeFile};
use anyhow::{Context, Result};
use block::Access;
use disk_image::Format;
use rustix::fs::{OFlags, SeekFrom, seek};
use session::cluster::ClusterSpec;
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::observer::{Observer, Progress};
use session::{bail_as, ensure_as};
use std::ffi::OsStr;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use volume_stack::Volume;

#[derive(Clone, Copy, Default)]
pub struct ExportOptions<'a> {
    /// By default it follows the extension of the path, and is raw otherwise.
    pub format: Option<Format>,
    /// Opens a stream that is written instead of the path, such as standard output. Its reader may close it early.
    pub open_stream: Option<&'a dyn Fn() -> Result<File>>,
}

#[derive(Clone, Debug)]
pub struct Exported {
    pub volume: VolumeFile,
    /// The volume or snapshot has lost data, or was made from data that has.
    pub is_damaged: bool,
}

/// The permission bits of users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// Where the image goes. It is written in ascending order.
struct Destination {
    file: File,
    /// The temporary path of a regular file, and the path that it replaces. Anything else is written as a stream.
    ///
    /// The file has its final name in a temporary directory, because a VMDK records its own name.
    paths: Option<(PathBuf, PathBuf)>,
    written: u64,
}

impl Destination {
    /// With `is_secret`, a new file is only for its owner, and one that is replaced loses the permissions of other users.
    fn open(path: &Path, size: u64, is_secret: bool, options: &ExportOptions) -> Result<Destination> {
        let stream = |file| Ok(Destination { file, paths: None, written: 0 });
        if let Some(open) = options.open_stream {
            return stream(open()?);
        }
        let existing = std::fs::metadata(path).ok();
        match existing.as_ref().map(std::fs::Metadata::file_type) {
            Some(kind) if kind.is_block_device() => {
                // Fails if the device is mounted.
                let device = File::options().write(true).custom_flags(OFlags::EXCL.bits() as i32).open(path)?;
                ensure_as!(
                    InvalidInput,
                    seek(&device, SeekFrom::End(0))? >= size,
                    "the device is smaller than the volume"
                );
                seek(&device, SeekFrom::Start(0))?;
                return stream(device);
            }
            Some(kind) if !kind.is_file() => return stream(File::options().write(true).open(path)?),
            _ => {}
        }
        let target = std::fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
        let directory = target.with_file_name(format!(".pstorage-export-{:016x}", host::random::nonzero_u64()?));
        let temporary = directory.join(target.file_name().context("the path does not name a file")?);
        DirBuilder::new().mode(0o700).create(&directory)?;
        let mode = if is_secret { 0o600 } else { 0o666 };
        let file = File::options().read(true).write(true).create_new(true).mode(mode).open(&temporary);
        let file = file.inspect_err(|_| drop(std::fs::remove_dir(&directory)))?;
        let destination = Destination { file, paths: Some((temporary, target)), written: 0 };
        if let Some(existing) = existing {
            // Only root can give a file away.
            let _ = std::os::unix::fs::fchown(&destination.file, Some(existing.uid()), Some(existing.gid()));
            let mode = if is_secret { existing.mode() & !OTHERS } else { existing.mode() };
            destination.file.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(destination)
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.paths.is_some() {
            for run in nonzero_runs(data) {
                self.file.write_all_at(&data[run.clone()], offset + run.start as u64)?;
            }
        } else {
            self.extend_to(offset)?;
            self.file.write_all(data)?;
            self.written += data.len() as u64;
        }
        Ok(())
    }

    fn extend_to(&mut self, size: u64) -> io::Result<()> {
        if self.paths.is_some() {
            return self.file.set_len(size);
        }
        let mut out = io::BufWriter::with_capacity(PIECE as usize, &self.file);
        self.written += io::copy(&mut io::repeat(0).take(size - self.written), &mut out)?;
        out.flush()
    }

    fn commit(self) -> io::Result<()> {
        match self.file.sync_all() {
            // Pipes cannot be flushed.
            Err(e) if e.kind() != io::ErrorKind::InvalidInput => return Err(e),
            _ => {}
        }
        let Some((temporary, target)) = &self.paths else { return Ok(()) };
        std::fs::rename(temporary, target)?;
        File::open(target.parent().unwrap_or(target))?.sync_all()
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if let Some((temporary, _)) = &self.paths {
            let _ = std::fs::remove_file(temporary);
            let _ = temporary.parent().map(std::fs::remove_dir);
        }
    }
}

/// Exports a volume or `VOLUME@NAME`. An existing file is replaced only once the new one is complete.
pub fn export(
    engines: Engines,
    at: &ClusterSpec,
    name: &str,
    path: &Path,
    options: &ExportOptions,
    observer: &dyn Observer,
) -> Result<Exported> {
    // An image cannot carry the mark. The question comes before the session, which would expire while the user decides.
    let is_damaged = || {
        with_link(at, |link| {
            devices::get_device(engines, link, name).and_then(|_| damage::is_device_damaged(engines, link, name))
        })
    };
    let was_damaged = is_damaged()?;
    if was_damaged {
        observer.warn(&damage::describe(name));
        observer.confirm("The image will not show that. Export it anyway?")?;
    }
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("export {name}"))?;
    let file = devices::get_device(engines, &mut link, name)?;
    let users = volumes::lock_holders(&mut link, file.ino)?;
    // Backups and other readers of snapshots have locks too.
    if !users.is_empty() && volume::split_name(name).is_none() && volumes::backups::is_attached(&mut link, file.ino)? {
        observer.note(&format!("volume `{name}` is in use by {}, so the image may be inconsistent", users.join(", ")));
    }
    let is_closed = |e: &io::Error| options.open_stream.is_some() && e.kind() == io::ErrorKind::BrokenPipe;
    match write_image(engines, at, link, &file, path, options, observer) {
        Err(e) if e.downcast_ref().is_some_and(is_closed) => {}
        result => result.with_context(|| format!("cannot export volume `{name}` to `{}`", path.display()))?,
    }
    // The image is complete, even if its snapshot has been deleted since.
    let is_damaged = was_damaged || is_damaged().unwrap_or(false);
    if is_damaged && !was_damaged {
        observer
            .warn(&format!("{}. That happened during the export, so the image may be wrong", damage::describe(name)));
    }
    Ok(Exported { volume: file, is_damaged })
}

fn write_image(
    engines: Engines,
    at: &ClusterSpec,
    mut link: Link,
    file: &VolumeFile,
    path: &Path,
    options: &ExportOptions,
    observer: &dyn Observer,
) -> Result<()> {
    let format = options.format.unwrap_or_else(|| Format::of_extension(path));
    let size = file.size;
    let is_secret = volumes::encryption::header(&mut link, file.ino)?.is_some();
    let mut destination = Destination::open(path, size, is_secret, options)?;
    // The shell creates the file to which standard output is redirected.
    if is_secret && destination.file.metadata().is_ok_and(|file| file.is_file() && file.mode() & OTHERS != 0) {
        observer
            .warn("other users can read the file that gets the plain text; run `chmod 600` on it, or set `umask 077`");
    }
    observer.enable_cancellation()?;
    let storage = engines.storage(link);
    let link = match (format, &destination.paths) {
        (Format::Raw, _) => {
            // A file system that cannot hold the size says so before the copy starts.
            destination.paths.is_some().then(|| destination.extend_to(size)).transpose()?;
            let volume = Volume::open_in(storage, &file.name, Access::ReadOnly)?;
            copy_raw(&mut Pipeline::new(&volume, observer), size, &mut destination, observer)?;
            volume.close()?
        }
        (_, None) => bail_as!(InvalidInput, "a {format} image must be written to a regular file"),
        (Format::Qcow2, Some((temporary, _))) if size > sparse::LONG_HOLE => {
            let second_link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("export {}", file.name))?;
            sparse::export((storage, engines.storage(second_link)), file, temporary, observer)?.into_link()
        }
        (_, Some((temporary, _))) => {
            let name = format.to_string();
            let uri = image::uri(&file.name);
            let mut arguments = ["-f", "raw", "-O", &name].map(OsStr::new).to_vec();
            if format == Format::Vpc {
                // The size would otherwise be rounded up to whole cylinders.
                arguments.extend(["-o", "force_size=on"].map(OsStr::new));
            }
            arguments.extend([uri.as_ref(), temporary.as_os_str()]);
            image::convert(storage, image::read_only(&file.name), &arguments, observer)?.into_link()
        }
    };
    link.close()?;
    Ok(destination.commit()?)
}

fn copy_raw(
    pipeline: &mut Pipeline<'_>,
    size: u64,
    destination: &mut Destination,
    observer: &dyn Observer,
) -> Result<()> {
    let bar = Progress::start(observer, "exporting", size);
    pipeline.read_allocated(0..size, |offset, data| {
        bar.set_position(offset);
        Ok(destination.write(offset, &data)?)
    })?;
    destination.extend_to(size)?;
    drop(bar);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::fd::OwnedFd;

    fn open(path: &Path, is_secret: bool) -> Destination {
        Destination::open(path, 0, is_secret, &ExportOptions::default()).unwrap()
    }

    #[test]
    fn a_file_is_replaced_only_by_a_complete_image_and_nothing_else_remains() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk.vmdk");
        fs::write(&path, "old").unwrap();
        for (is_complete, expected) in [(false, &b"old"[..]), (true, b"\0\0new\0")] {
            let mut destination = open(&path, false);
            // A VMDK records the name under which it is written.
            assert_eq!(destination.paths.as_ref().unwrap().0.file_name(), path.file_name());
            destination.write(2, b"new").unwrap();
            destination.extend_to(6).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"old");
            if is_complete {
                destination.commit().unwrap()
            } else {
                drop(destination)
            }
            assert_eq!(fs::read(&path).unwrap(), expected);
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn other_users_cannot_read_the_plain_text_of_an_encrypted_volume() {
        for (old_mode, is_secret, expected) in
            [(None, true, 0o600), (Some(0o664), true, 0o660), (Some(0o664), false, 0o664)]
        {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("image");
            if let Some(mode) = old_mode {
                File::create(&path).unwrap().set_permissions(Permissions::from_mode(mode)).unwrap();
            }
            open(&path, is_secret).commit().unwrap();
            assert_eq!(path.metadata().unwrap().mode() & 0o777, expected, "{old_mode:?} {is_secret}");
        }
    }

    #[test]
    fn a_symbolic_link_stays_and_its_target_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let [link, target] = ["link", "target"].map(|name| directory.path().join(name));
        fs::write(&target, "old").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let mut destination = open(&link, false);
        destination.write(0, b"new").unwrap();
        destination.commit().unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read(&target).unwrap(), b"new");
    }

    #[test]
    fn a_stream_gets_zeros_for_the_holes() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut destination = Destination { file: OwnedFd::from(writer).into(), paths: None, written: 0 };
        destination.write(1, b"a").unwrap();
        destination.write(4, b"b\0").unwrap();
        destination.extend_to(7).unwrap();
        destination.commit().unwrap();
        let mut content = Vec::new();
        reader.read_to_end(&mut content).unwrap();
        assert_eq!(content, b"\0a\0\0b\0\0");
    }
}
