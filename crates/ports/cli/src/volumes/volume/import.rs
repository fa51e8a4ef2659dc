//! `volume import`: copies a disk image into a volume.

use super::image::{self, Format};
use super::pipeline::{PIECE, Pipeline, nonzero_runs};
use super::settings::Settings;
use super::{CONNECT_TIMEOUT, Outcome, SECTOR};
use crate::files::fs::progress;
use anyhow::{Context, Result, ensure};
use block::{Access, Request};
use bytes::Bytes;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use connect::volumes::{self, SIZE_MAX, VolumeFile};
use connect::{ClusterStorage, Volume, replacement};
use net::SignalFlag;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use terminal::units;

/// Copy a disk image into a volume, which is created if it does not exist.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume import debian debian-12-genericcloud-amd64.qcow2
  pstorage -c mycl volume import old-server /dev/sdb --format raw
  xz -dc disk.img.xz | pstorage -c mycl volume import vm1 -

Holes and blocks of zeros take no space. A new volume appears only once it is complete. An existing volume must not be attached.
It keeps its old content until the new one is complete, and grows if the image is larger. A pipe that ends early looks like a
shorter image, so import from a pipe into a new volume and check the exit status of its producer.

The format is recognized by the image's content. Formats other than raw need qemu-img. State --format raw for a disk that an
untrusted guest has written.")]
pub struct Import {
    name: String,
    /// The image file or block device, or - for standard input.
    file: PathBuf,
    /// The format of the image.
    #[arg(short, long, ignore_case = true)]
    format: Option<Format>,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    settings: Settings,
}

struct Source {
    file: File,
    /// The first bytes, which have been read already.
    head: Vec<u8>,
    format: Format,
    /// The size of the disk. `None` for a stream.
    size: Option<u64>,
}

impl Source {
    fn open(a: &Import) -> Result<Source> {
        let is_stdin = a.file == Path::new("-");
        let mut file =
            if is_stdin { std::io::stdin().as_fd().try_clone_to_owned()?.into() } else { File::open(&a.file)? };
        let kind = file.metadata()?.file_type();
        let is_seekable = !is_stdin && (kind.is_file() || std::os::unix::fs::FileTypeExt::is_block_device(&kind));
        let mut size = is_seekable.then(|| seek(&file, SeekFrom::End(0))).transpose()?;
        size.map(|_| seek(&file, SeekFrom::Start(0))).transpose()?;
        let (head, mut last_sector) = (read_piece(&mut file, || Ok(()))?, [0; SECTOR as usize]);
        size.and_then(|size| size.checked_sub(SECTOR))
            .map(|at| file.read_exact_at(&mut last_sector, at))
            .transpose()?;
        ensure!(!head.is_empty(), "the image is empty");
        let format = a.format.map_or_else(|| Format::of_content(&head, &last_sector), Ok)?;
        if format != Format::Raw {
            ensure!(is_seekable, "a {} image cannot be read from a pipe; save it as a file first", format.name());
            size = Some(image::virtual_size(&std::path::absolute(&a.file)?, format, a.format.is_some())?);
        }
        Ok(Source { file, head, format, size })
    }

    /// Copies a raw image, and returns its size.
    fn copy(&mut self, pipeline: &mut Pipeline<'_>, quiet: bool) -> Result<u64> {
        let bar = progress::bar(quiet, self.size.unwrap_or(0), "importing");
        let (mut offset, mut piece) = (0, Bytes::from(std::mem::take(&mut self.head)));
        while !piece.is_empty() {
            for run in nonzero_runs(&piece) {
                pipeline.push(Request::Write {
                    offset: offset + run.start as u64,
                    data: piece.slice(run),
                    fua: false,
                })?;
            }
            offset += piece.len() as u64;
            if let Some(size) = self.size {
                offset = match seek(&self.file, SeekFrom::Data(offset)) {
                    Ok(data) => data,
                    Err(Errno::NXIO) => seek(&self.file, SeekFrom::Start(size))?,
                    Err(_) => offset,
                };
            }
            bar.set_position(offset);
            piece = read_piece(&mut self.file, || pipeline.check_signal())?.into();
        }
        // Ctrl-C also ends the program that feeds a pipe, which looks like the end of the image.
        pipeline.check_signal()?;
        while pipeline.pop()?.is_some() {}
        bar.finish_and_clear();
        ensure!(self.size.is_none_or(|size| size == offset), "the image changed its size while it was being read");
        Ok(offset)
    }
}

/// Reads up to [`PIECE`] bytes. `check` runs before each read, and regularly while a pipe has no data.
fn read_piece(file: &mut File, check: impl Fn() -> Result<()>) -> Result<Vec<u8>> {
    let (mut piece, mut length) = (vec![0; PIECE as usize], 0);
    while length < piece.len() {
        check()?;
        let timeout = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
        if matches!(poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&timeout)), Ok(0) | Err(Errno::INTR)) {
            continue;
        }
        match file.read(&mut piece[length..])? {
            0 => break,
            count => length += count,
        }
    }
    piece.truncate(length);
    Ok(piece)
}

pub fn import(at: &ClusterSpec, a: &Import) -> Result<Outcome> {
    at.name()?;
    let failed = || format!("cannot import `{}`", a.file.display());
    let mut source = Source::open(a).with_context(failed)?;
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("import {}", a.name))?;
    let (mut file, old_size) = prepare(&mut link, a)?;
    let aftermath = if old_size.is_some() { "the volume is unchanged" } else { "no volume was created" };
    // A stream gets all the room there is, and the volume is cut to size afterwards.
    let room = source.size.unwrap_or(SIZE_MAX);
    ensure!(room <= SIZE_MAX, "{}: it is larger than the largest volume, 1 PiB", failed());
    volumes::set_size(&mut link, &mut file, room)?;
    let (mut link, size) =
        copy(link, &file, room, &mut source, a).map_err(|e| anyhow::anyhow!("{}: {e:#}; {aftermath}", failed()))?;
    volumes::set_size(&mut link, &mut file, size.max(old_size.unwrap_or(0)).next_multiple_of(SECTOR))?;
    match old_size {
        Some(_) => replacement::commit(&mut link, &file)?,
        None => volumes::publish(&mut link, &file)?,
    }
    link.close()?;
    let (image, total) = (units::bytes(size), units::bytes(file.size));
    let text = format!("Imported {image} from `{}` into volume `{}` of {total}.", a.file.display(), a.name);
    Ok(Outcome::of(&file, text))
}

/// Returns a file without a name for the new content, and the size of the volume that it will replace.
fn prepare(link: &mut Link, a: &Import) -> Result<(VolumeFile, Option<u64>)> {
    volume::check_name(&a.name)?;
    let (file, old_size) = if volumes::find(link, &a.name)?.is_some() {
        let old = volumes::get_for_change(link, &a.name)?;
        (replacement::prepare(link, &old)?, Some(old.size))
    } else {
        (volumes::prepare(link, &a.name, SECTOR)?, None)
    };
    a.settings.apply(link, &file)?;
    Ok((file, old_size))
}

/// Fills a volume that reads as zeros, up to `room` bytes, and returns the size of the image.
fn copy(link: Link, file: &VolumeFile, room: u64, source: &mut Source, a: &Import) -> Result<(Link, u64)> {
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    let mut storage = ClusterStorage::new(link);
    storage.volumes().adopt(&file.name, file.ino, room);
    if source.format != Format::Raw {
        let (path, format, uri) = (std::path::absolute(&a.file)?, source.format.name(), image::uri(&file.name));
        let options = ["-n", "--target-is-zero", "-W", "-t", "writeback", "-O", "raw", "-f", &format].map(OsStr::new);
        let arguments = [&options[..], &[path.as_os_str(), uri.as_ref()]].concat();
        let config = nbd::Config { exports: [file.name.clone()].into(), ..nbd::Config::default() };
        storage = image::convert(storage, config, &arguments, a.quiet, &stop)?;
    }
    let volume = Volume::open_in(storage, &file.name, Access::ReadWrite)?;
    let size = match source.size {
        Some(size) if source.format != Format::Raw => size,
        _ => source.copy(&mut Pipeline::new(&volume, &stop), a.quiet)?,
    };
    Ok((volume.close()?, size))
}
