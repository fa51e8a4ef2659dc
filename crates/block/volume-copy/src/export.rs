//! Copies a volume into a disk image.

use crate::pipeline::{PIECE, Pipeline, nonzero_runs};
use crate::{image, sparse};
use anyhow::{Context, Result};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::link::{CONNECT_TIMEOUT, Link};
use connect::observer::{Observer, Progress};
use connect::snapshots::manage;
use connect::volumes::VolumeFile;
use connect::{ClusterStorage, Volume, volumes};
use connect::{bail_as, ensure_as};
use disk_image::Format;
use rustix::fs::{OFlags, SeekFrom, seek};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Default)]
pub struct ExportOptions<'a> {
    /// By default it follows the extension of the path, and is raw otherwise.
    pub format: Option<Format>,
    /// Opens a stream that is written instead of the path, such as standard output. Its reader may close it early.
    pub open_stream: Option<&'a dyn Fn() -> Result<File>>,
}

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
    fn open(path: &Path, size: u64, options: &ExportOptions) -> Result<Destination> {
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
        std::fs::create_dir(&directory)?;
        let file = File::create_new(&temporary).inspect_err(|_| drop(std::fs::remove_dir(&directory)))?;
        let destination = Destination { file, paths: Some((temporary, target)), written: 0 };
        if let Some(existing) = existing {
            // Only root can give a file away.
            let _ = std::os::unix::fs::fchown(&destination.file, Some(existing.uid()), Some(existing.gid()));
            destination.file.set_permissions(existing.permissions())?;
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
    at: &ClusterSpec,
    name: &str,
    path: &Path,
    options: &ExportOptions,
    observer: &dyn Observer,
) -> Result<VolumeFile> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("export {name}"))?;
    let file = manage::get_device(&mut link, name)?;
    let users = volumes::lock_holders(&mut link, file.ino)?;
    if !users.is_empty() && csnap::split_name(name).is_none() {
        observer.note(&format!("volume `{name}` is in use by {}, so the image may be inconsistent", users.join(", ")));
    }
    let is_closed = |e: &io::Error| options.open_stream.is_some() && e.kind() == io::ErrorKind::BrokenPipe;
    match write_image(at, link, &file, path, options, observer) {
        Err(e) if e.downcast_ref().is_some_and(is_closed) => {}
        result => result.with_context(|| format!("cannot export volume `{name}` to `{}`", path.display()))?,
    }
    Ok(file)
}

fn write_image(
    at: &ClusterSpec,
    link: Link,
    file: &VolumeFile,
    path: &Path,
    options: &ExportOptions,
    observer: &dyn Observer,
) -> Result<()> {
    let (format, size) = (options.format.unwrap_or_else(|| Format::of_extension(path)), file.size);
    let mut destination = Destination::open(path, size, options)?;
    observer.enable_cancellation()?;
    let storage = ClusterStorage::new(link);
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
            sparse::export((storage, second_link), file, temporary, observer)?.into_link()
        }
        (_, Some((temporary, _))) => {
            let (name, uri) = (format.to_string(), image::uri(&file.name));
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
