//! `volume export`: copies a volume into a disk image.

use super::image;
use super::pipeline::{PIECE, Pipeline, nonzero_runs};
use super::{CONNECT_TIMEOUT, Outcome};
use crate::files::fs::progress;
use anyhow::{Context, Result, bail, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use connect::snapshots::manage;
use connect::{ClusterStorage, Volume, volumes};
use disk_image::Format;
use net::SignalFlag;
use rustix::fs::{OFlags, SeekFrom, seek};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use terminal::units;

/// Copy a volume into a disk image.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume export vm1 vm1.img
  pstorage -c mycl volume export vm1@monday vm1.qcow2
  pstorage -c mycl volume export vm1 - | zstd > vm1.img.zst

The disk in the image has the volume's size, and holes stay holes. An existing file is replaced only once the new one is complete.
The format follows the file's extension, and is raw otherwise. Formats other than raw need qemu-img. Export a snapshot of a
volume that is in use. The volume's limits apply to the export too.")]
pub struct Export {
    name: String,
    /// The image file or block device, or - for standard output.
    file: PathBuf,
    /// The format of the image.
    #[arg(short, long, ignore_case = true)]
    format: Option<Format>,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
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
    fn open(path: &Path, size: u64) -> Result<Destination> {
        let stream = |file| Ok(Destination { file, paths: None, written: 0 });
        if is_stdout(path) {
            ensure!(!io::stdout().is_terminal(), "standard output is a terminal; redirect it");
            terminal::output::mark_used();
            return stream(io::stdout().as_fd().try_clone_to_owned()?.into());
        }
        let existing = std::fs::metadata(path).ok();
        match existing.as_ref().map(std::fs::Metadata::file_type) {
            Some(kind) if kind.is_block_device() => {
                // Fails if the device is mounted.
                let device = File::options().write(true).custom_flags(OFlags::EXCL.bits() as i32).open(path)?;
                ensure!(seek(&device, SeekFrom::End(0))? >= size, "the device is smaller than the volume");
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

fn is_stdout(path: &Path) -> bool {
    let stdout = rustix::fs::fstat(io::stdout()).map(|stat| (stat.st_dev, stat.st_ino));
    path == Path::new("-") || std::fs::metadata(path).is_ok_and(|file| stdout == Ok((file.dev(), file.ino())))
}

pub fn export(at: &ClusterSpec, a: &Export, as_json: bool) -> Result<()> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("export {}", a.name))?;
    let file = manage::get_device(&mut link, &a.name)?;
    let users = volumes::lock_holders(&mut link, file.ino)?;
    if !users.is_empty() && csnap::split_name(&a.name).is_none() {
        eprintln!("pstorage: volume `{}` is in use by {}, so the image may be inconsistent", a.name, users.join(", "));
    }
    let to_stdout = is_stdout(&a.file);
    match write_image(link, file.size, a) {
        // The reader wants no more.
        Err(e) if to_stdout && e.downcast_ref().is_some_and(|e: &io::Error| e.kind() == io::ErrorKind::BrokenPipe) => {}
        result => result.with_context(|| format!("cannot export volume `{}` to `{}`", a.name, a.file.display()))?,
    }
    if !to_stdout {
        let text = format!("Exported volume `{}` of {} to `{}`.", a.name, units::bytes(file.size), a.file.display());
        Outcome::of(&file, text).print(as_json);
    }
    Ok(())
}

fn write_image(link: Link, size: u64, a: &Export) -> Result<()> {
    let format = a.format.unwrap_or_else(|| Format::of_extension(&a.file));
    let mut destination = Destination::open(&a.file, size)?;
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    let storage = ClusterStorage::new(link);
    let link = match (format, &destination.paths) {
        (Format::Raw, _) => {
            // A file system that cannot hold the size says so before the copy starts.
            destination.paths.is_some().then(|| destination.extend_to(size)).transpose()?;
            let volume = Volume::open_in(storage, &a.name, Access::ReadOnly)?;
            copy_raw(&mut Pipeline::new(&volume, &stop), size, &mut destination, a.quiet)?;
            volume.close()?
        }
        (_, None) => bail!("a {format} image must be written to a regular file"),
        (_, Some((temporary, _))) => {
            let (name, uri) = (format.to_string(), image::uri(&a.name));
            let mut arguments = ["-f", "raw", "-O", &name].map(OsStr::new).to_vec();
            if format == Format::Vpc {
                // The size would otherwise be rounded up to whole cylinders.
                arguments.extend(["-o", "force_size=on"].map(OsStr::new));
            }
            arguments.extend([uri.as_ref(), temporary.as_os_str()]);
            let config = nbd::Config { exports: [a.name.clone()].into(), read_only: true, ..nbd::Config::default() };
            image::convert(storage, config, &arguments, a.quiet, &stop)?.into_link()
        }
    };
    link.close()?;
    Ok(destination.commit()?)
}

fn copy_raw(pipeline: &mut Pipeline<'_>, size: u64, destination: &mut Destination, quiet: bool) -> Result<()> {
    let bar = progress::bar(quiet, size, "exporting");
    pipeline.read_allocated(0..size, |offset, data| {
        bar.set_position(offset);
        Ok(destination.write(offset, &data)?)
    })?;
    destination.extend_to(size)?;
    bar.finish_and_clear();
    Ok(())
}
