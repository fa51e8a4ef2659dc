//! `volume import`: copies a disk image into a file without a name, which becomes the volume once it is complete.

use super::image;
use super::pipeline::{PIECE, Pipeline, nonzero_runs};
use super::settings::Settings;
use super::{CONNECT_TIMEOUT, Outcome, SECTOR};
use crate::files::fs::progress;
use anyhow::{Context, Result, anyhow, ensure};
use block::{Access, Request};
use bytes::Bytes;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use connect::volumes::{self, SIZE_MAX, VolumeFile};
use connect::{ClusterStorage, Volume, replacement};
use disk_image::{Disk, Format, Image, Input, Options, Progress, RawDisk};
use indicatif::ProgressBar;
use net::SignalFlag;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;
use terminal::units;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Copy a disk image into a volume, which is created if it does not exist.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume import debian debian-12-genericcloud-amd64.qcow2
  pstorage -c mycl volume import old-server /dev/sdb --format raw
  pstorage -c mycl volume import app appliance.ova --member appliance-disk1.vmdk
  curl -fL https://example.org/disk.img.xz | pstorage -c mycl volume import vm1 -

The format is recognized by the image's content. Formats other than raw need qemu-img. Files packed with gzip, xz, lzma, zstd, bzip2,
zip or tar, and OVA files, are unpacked. Unless that yields a stream of raw data, it needs space in $TMPDIR or /var/tmp.

A truncated image is refused, and so is a file that is plainly not a disk. --format raw stores any input as it is; state it for a
disk that an untrusted guest has written. An image may read backing or extent files on this host only if its format is stated.

Holes and blocks of zeros take no space. The size is rounded up to a multiple of 512 bytes. A new volume appears only once it is
complete. An existing volume must not be attached. It keeps its old content until the new one is complete, so the cluster needs
space for both, and it grows if the image is larger.")]
pub struct Import {
    name: String,
    /// The image file or block device, or - for standard input.
    file: PathBuf,
    /// The format of the image.
    #[arg(short, long, ignore_case = true)]
    format: Option<Format>,
    /// The file to import from an archive that has several disks.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    member: Option<String>,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    settings: Settings,
}

struct Observer {
    bar: ProgressBar,
    stop: SignalFlag,
}

impl Progress for Observer {
    fn report(&self, position: u64, length: Option<u64>) {
        self.bar.set_length(length.unwrap_or(position));
        self.bar.set_position(position);
    }

    fn is_cancelled(&self) -> bool {
        self.stop.is_set()
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

pub fn import(at: &ClusterSpec, a: &Import) -> Result<Outcome> {
    at.name()?;
    let failed = || format!("cannot import `{}`", a.file.display());
    let input = Input::open(&a.file).with_context(failed)?;
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("import {}", a.name))?;
    let (mut file, old_size) = prepare(&mut link, a)?;
    let (mut link, size) = fill(link, &mut file, old_size.unwrap_or(0), input, a)
        .map_err(|e| anyhow!("{}: {e:#}; {}", failed(), aftermath(&e, old_size.is_some())))?;
    match old_size {
        Some(_) => replacement::commit(&mut link, &file)?,
        None => volumes::publish(&mut link, &file)?,
    }
    link.close()?;
    let (image, total) = (units::bytes(size), units::bytes(file.size));
    let text = format!("Imported {image} from `{}` into volume `{}` of {total}.", a.file.display(), a.name);
    Ok(Outcome::of(&file, text))
}

fn aftermath(error: &anyhow::Error, has_old_content: bool) -> &'static str {
    match has_old_content {
        true if error.downcast_ref() == Some(&block::Error::NoSpace) => {
            "the volume is unchanged, and its old content takes space until an import is complete"
        }
        true => "the volume is unchanged",
        false => "no volume was created",
    }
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

/// Makes the image the durable content of an empty file, which gets at least `size_min` bytes. Returns the image's size.
fn fill(mut link: Link, file: &mut VolumeFile, size_min: u64, input: Input, a: &Import) -> Result<(Link, u64)> {
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    let observer = Observer { bar: progress::bar(a.quiet, 0, "importing"), stop };
    // Each file from an archive stays open.
    host::open_files::raise_limit();
    let options = Options { format: a.format, member: a.member.as_deref() };
    let disk = keep_session(&mut link, || input.examine(options, &observer))?;
    // Ctrl-C also ends `qemu-img`, whose failure then says nothing about the image.
    ensure!(!observer.is_cancelled(), "interrupted");
    let disk = disk?;
    let room = match &disk {
        // A stream gets all the room there is, and the file is cut to size afterwards.
        Disk::Raw(raw) => raw.size().unwrap_or(SIZE_MAX),
        Disk::Image(image) => image.size,
    };
    ensure!(room > 0, "the disk in the image is empty");
    ensure!(room <= SIZE_MAX, "it is larger than the largest volume, 1 PiB");
    volumes::set_size(&mut link, file, room)?;
    let mut storage = ClusterStorage::new(link);
    storage.volumes().adopt(&file.name, file.ino, room);
    let (mut link, size) = match disk {
        Disk::Raw(raw) => copy(storage, &file.name, raw, &observer)?,
        Disk::Image(image) => (convert(storage, &file.name, &image, &observer, a.quiet)?, image.size),
    };
    // The first step drops the footer of a VHD that came as a stream.
    for size in [size, size.max(size_min).next_multiple_of(SECTOR)] {
        volumes::set_size(&mut link, file, size)?;
    }
    ensure!(!observer.is_cancelled(), "interrupted");
    Ok((link, size))
}

/// Runs `work` while another thread renews the link's session.
fn keep_session<T>(link: &mut Link, work: impl FnOnce() -> T) -> Result<T> {
    std::thread::scope(|scope| {
        let (working, done) = channel::<()>();
        let renew = move || {
            while done.try_recv() == Err(TryRecvError::Empty) {
                link.poll(POLL_INTERVAL)?;
            }
            Ok(())
        };
        let thread = std::thread::Builder::new().name("session".into()).spawn_scoped(scope, renew)?;
        let result = work();
        drop(working);
        thread.join().map_err(|_| anyhow!("the session's thread has panicked"))?.map(|()| result)
    })
}

fn copy(storage: ClusterStorage, name: &str, mut disk: RawDisk<'_>, observer: &Observer) -> Result<(Link, u64)> {
    let volume = Volume::open_in(storage, name, Access::ReadWrite)?;
    let mut pipeline = Pipeline::new(&volume, &observer.stop);
    while let Some((offset, piece)) = disk.read(PIECE as usize)? {
        let piece = Bytes::from(piece);
        for run in nonzero_runs(&piece) {
            pipeline.push(Request::Write { offset: offset + run.start as u64, data: piece.slice(run), fua: false })?;
        }
    }
    while pipeline.pop()?.is_some() {}
    observer.bar.finish_and_clear();
    let summary = disk.finish()?;
    summary.warning.inspect(|warning| eprintln!("pstorage: warning: {warning}"));
    Ok((volume.close()?, summary.size))
}

fn convert(storage: ClusterStorage, name: &str, image: &Image<'_>, observer: &Observer, quiet: bool) -> Result<Link> {
    observer.bar.finish_and_clear();
    for path in &image.other_files {
        eprintln!("pstorage: the image also reads `{}`", path.display());
    }
    let (format, uri) = (image.format.to_string(), image::uri(name));
    let options = ["-n", "--target-is-zero", "-W", "-t", "writeback", "-O", "raw", "-f", &format].map(OsStr::new);
    let arguments = [&options[..], &[image.path.as_os_str(), uri.as_ref()]].concat();
    let config = nbd::Config { exports: [name.to_owned()].into(), ..nbd::Config::default() };
    let storage = image::convert(storage, config, &arguments, quiet, &observer.stop)?;
    // Closing reports a failed flush.
    Volume::open_in(storage, name, Access::ReadWrite)?.close()
}
