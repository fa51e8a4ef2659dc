//! Copies a disk image into a file without a name, which becomes the volume once it is complete.

use super::pipeline::{PIECE, Pipeline, nonzero_runs};
use super::{Configure, SECTOR, image, keep_session};
use crate::Engines;
use crate::budget::guard::{Accuracy, NewData, Work};
use crate::volumes::{self, SIZE_MAX, VolumeFile, replacement};
use anyhow::{Context, Result};
use block::{Access, Request};
use bytes::Bytes;
use disk_image::{Disk, Format, Image, Input, Options, RawDisk};
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::error::ErrorKind;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use volume_stack::{Volume, VolumeStack};

/// The size with which the file for a stream starts. It doubles when the stream goes beyond it.
const STREAM_GROWTH_MIN: u64 = 1 << 30;

#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    /// By default the content of the image decides. An image may read other files on this host only if this is set.
    pub format: Option<Format>,
    /// The file to import from an archive that has several disks.
    pub member: Option<String>,
    /// Refuses a volume that exists.
    pub must_be_new: bool,
    /// See [`Options::is_untrusted`].
    pub is_untrusted: bool,
}

#[derive(Clone, Debug)]
pub struct Imported {
    pub volume: VolumeFile,
    /// The size of the disk in the image.
    pub image_size: u64,
}

/// Passes the progress of reading an image on to an observer.
struct ImageProgress<'a>(&'a dyn Observer);

impl disk_image::Progress for ImageProgress<'_> {
    fn report(&self, position: u64, length: Option<u64>) {
        self.0.progress("importing", position, length.unwrap_or(position));
    }

    fn is_cancelled(&self) -> bool {
        self.0.is_cancelled()
    }
}

impl Drop for ImageProgress<'_> {
    fn drop(&mut self) {
        self.0.end_progress();
    }
}

/// Imports the image at `path`, or for `-` standard input. The volume is created if it does not exist.
pub fn import(
    engines: Engines,
    at: &ClusterSpec,
    name: &str,
    path: &Path,
    options: &ImportOptions,
    configure: Configure,
    observer: &dyn Observer,
) -> Result<Imported> {
    at.name()?;
    let failed = || format!("cannot import `{}`", path.display());
    let input = Input::open(path).with_context(failed)?;
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("import {name}"))?.with_local(true);
    let (mut file, old_size) = prepare(engines, &mut link, name, options.must_be_new, configure)?;
    let (mut link, size) = fill(engines, link, &mut file, old_size.unwrap_or(0), input, options, observer)
        .map_err(|e| kind_of(&e).error(format!("{}: {e:#}; {}", failed(), aftermath(&e, old_size.is_some()))))?;
    match old_size {
        Some(_) => replacement::commit(&mut link, &file)?,
        None => volumes::publish(&mut link, &file)?,
    }
    link.close()?;
    Ok(Imported { volume: file, image_size: size })
}

fn kind_of(error: &anyhow::Error) -> ErrorKind {
    use disk_image::Error::{Cancelled, NoQemu, Read, Resized, Scratch};
    match error.downcast_ref() {
        None => ErrorKind::of(error),
        Some(Cancelled) => ErrorKind::Cancelled,
        Some(Read(_) | Resized | Scratch { .. } | NoQemu(_)) => ErrorKind::Other,
        Some(_) => ErrorKind::InvalidInput,
    }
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
fn prepare(
    engines: Engines,
    link: &mut Link,
    name: &str,
    must_be_new: bool,
    configure: Configure,
) -> Result<(VolumeFile, Option<u64>)> {
    volume::check_name(name)?;
    let (file, old_size) = if volumes::find(link, name)?.is_some() {
        ensure_as!(Exists, !must_be_new, "volume `{name}` already exists; choose another name");
        let old = volumes::get_for_change(link, name)?;
        (replacement::prepare(engines, link, &old)?, Some(old.size))
    } else {
        (volumes::prepare(link, name, SECTOR)?, None)
    };
    configure(link, &file)?;
    Ok((file, old_size))
}

/// Makes the image the durable content of an empty file, which gets at least `size_min` bytes. Returns the image's size.
fn fill(
    engines: Engines,
    mut link: Link,
    file: &mut VolumeFile,
    size_min: u64,
    input: Input,
    options: &ImportOptions,
    observer: &dyn Observer,
) -> Result<(Link, u64)> {
    observer.enable_cancellation()?;
    let progress = ImageProgress(observer);
    let options =
        Options { format: options.format, member: options.member.as_deref(), is_untrusted: options.is_untrusted };
    let disk = keep_session(&mut link, || input.examine(options, &progress))?;
    // Ctrl-C also ends `qemu-img`, whose failure then says nothing about the image.
    observer.check_cancelled()?;
    let disk = disk?;
    let known_size = match &disk {
        Disk::Raw(raw) => raw.size(),
        Disk::Image(image) => Some(image.size),
    };
    ensure_as!(InvalidInput, known_size != Some(0), "the disk in the image is empty");
    if let Some((accuracy, bytes)) = amount_of_data(&disk) {
        observer.end_progress();
        let layout = volumes::by_inode(&mut link, file.ino)?.layout;
        let action = format!("importing into volume `{}`", file.name);
        NewData { action, work: Work::Copy, accuracy, layout, bytes }.confirm(&mut link, observer)?;
    }
    // An encrypted sector cannot be cut.
    let unit = if volumes::encryption::header(&mut link, file.ino)?.is_some() { SECTOR } else { 1 };
    match known_size {
        Some(size) => {
            check_size(size)?;
            volumes::set_size(&mut link, file, size.next_multiple_of(unit))?;
        }
        None => grow_for_stream(&mut link, file, SECTOR)?,
    }
    let storage = adopt(engines, link, file);
    let (mut link, size) = match disk {
        Disk::Raw(raw) => copy(engines, storage, file, raw, observer)?,
        Disk::Image(image) => (convert(storage, &file.name, &image, observer)?, image.size),
    };
    // The first step drops the footer of a VHD that came as a stream.
    for size in [size.next_multiple_of(unit), size.max(size_min).next_multiple_of(SECTOR)] {
        volumes::set_size(&mut link, file, size)?;
    }
    observer.check_cancelled()?;
    Ok((link, size))
}

/// Returns `None` for a stream.
fn amount_of_data(disk: &Disk<'_>) -> Option<(Accuracy, u64)> {
    match disk {
        // Blocks of zeros take no space.
        Disk::Raw(raw) => Some((Accuracy::UpTo, raw.allocated()?)),
        // The image may be compressed.
        Disk::Image(image) => {
            let allocated = std::fs::metadata(&image.path).ok()?.blocks() * SECTOR;
            Some((Accuracy::About, allocated.min(image.size)))
        }
    }
}

fn check_size(size: u64) -> Result<()> {
    ensure_as!(InvalidInput, size <= SIZE_MAX, "it is larger than the largest volume, 1 PiB");
    Ok(())
}

fn adopt(engines: Engines, link: Link, file: &VolumeFile) -> VolumeStack {
    let mut storage = engines.storage(link).without_failure_log();
    storage.volumes().adopt(&file.name, file.ino, file.size);
    storage
}

/// Enlarges a file to at least `needed` bytes. A quota counts its size, so it takes less in advance if that is all there is.
fn grow_for_stream(link: &mut Link, file: &mut VolumeFile, needed: u64) -> Result<()> {
    check_size(needed)?;
    let mut advance = needed.max(STREAM_GROWTH_MIN);
    loop {
        match volumes::set_size(link, file, (needed + advance).next_multiple_of(SECTOR).min(SIZE_MAX)) {
            Err(error) if advance > 0 && ErrorKind::of(&error) == ErrorKind::NoSpace => advance /= 4,
            result => return result,
        }
    }
}

fn copy(
    engines: Engines,
    storage: VolumeStack,
    file: &mut VolumeFile,
    mut disk: RawDisk<'_>,
    observer: &dyn Observer,
) -> Result<(Link, u64)> {
    let mut volume = Volume::open_in(storage, &file.name, Access::ReadWrite)?;
    let mut next = disk.read(PIECE as usize)?;
    loop {
        let mut pipeline = Pipeline::new(&volume, observer);
        while let Some((offset, piece)) = next.take_if(|(offset, piece)| *offset + piece.len() as u64 <= file.size) {
            let piece = Bytes::from(piece);
            for run in nonzero_runs(&piece) {
                pipeline.push(Request::Write {
                    offset: offset + run.start as u64,
                    data: piece.slice(run),
                    fua: false,
                })?;
            }
            next = disk.read(PIECE as usize)?;
        }
        while pipeline.pop()?.is_some() {}
        let Some((offset, piece)) = &next else { break };
        let mut link = volume.close()?;
        grow_for_stream(&mut link, file, offset + piece.len() as u64)?;
        volume = Volume::open_in(adopt(engines, link, file), &file.name, Access::ReadWrite)?;
    }
    observer.end_progress();
    let summary = disk.finish()?;
    summary.warning.inspect(|warning| observer.warn(&warning.to_string()));
    Ok((volume.close()?, summary.size))
}

fn convert(storage: VolumeStack, name: &str, image: &Image<'_>, observer: &dyn Observer) -> Result<Link> {
    observer.end_progress();
    for path in &image.other_files {
        observer.note(&format!("the image also reads `{}`", path.display()));
    }
    let format = image.format.to_string();
    let uri = image::uri(name);
    let options = ["-n", "--target-is-zero", "-W", "-t", "writeback", "-O", "raw", "-f", &format].map(OsStr::new);
    let arguments = [&options[..], &[image.path.as_os_str(), uri.as_ref()]].concat();
    let config = nbd::Config { exports: [name.to_owned()].into(), ..nbd::Config::default() };
    let storage = image::convert(storage, config, &arguments, observer)?;
    // Closing reports a failed flush.
    Volume::open_in(storage, name, Access::ReadWrite)?.close()
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn a_failed_import_tells_a_bad_image_from_a_failure_and_says_what_remains() {
        let unreadable = disk_image::Error::Read(std::io::ErrorKind::TimedOut.into());
        for (error, kind, remains) in [
            (anyhow!(disk_image::Error::Empty), ErrorKind::InvalidInput, "is unchanged"),
            (anyhow!(disk_image::Error::Cancelled), ErrorKind::Cancelled, "is unchanged"),
            (anyhow!(unreadable), ErrorKind::Other, "is unchanged"),
            (anyhow!(block::Error::NoSpace), ErrorKind::NoSpace, "takes space until an import is complete"),
            (check_size(SIZE_MAX + 1).unwrap_err(), ErrorKind::InvalidInput, "is unchanged"),
        ] {
            let error = error.context("outer");
            assert_eq!(kind_of(&error), kind, "{error:#}");
            assert!(aftermath(&error, true).ends_with(remains), "{error:#}");
            assert_eq!(aftermath(&error, false), "no volume was created");
        }
    }
}
