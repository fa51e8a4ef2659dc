//! Verifies an image together with the files that it refers to: extents, an external data file, and backing files.

use crate::content::Content;
use crate::tables::{self, Extent, ExtentKind, Layout};
use crate::{Error, Format, Progress, SECTOR, signatures};
use serde_json::Value;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The exit code of `qemu-img check` for a corrupt image.
const CORRUPT: i32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The files that an image may refer to. Its author chooses their names, and gets their content if the disk goes to a guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum References {
    /// The format was guessed, and a guest can write any header to a raw disk.
    None,
    /// The files that were unpacked beside it.
    Unpacked,
    /// The same, except as backing files, whose format QEMU may guess differently.
    UnpackedExtents,
    Any,
}

/// Returns the size of the disk, and the other files that belong to the image.
pub(crate) fn verify(
    path: &Path,
    format: Format,
    references: References,
    is_stated: bool,
    progress: &dyn Progress,
) -> Result<(u64, Vec<PathBuf>), Error> {
    let mut chain = Chain { references, format, is_stated, files: Vec::new(), images: Vec::new() };
    let (size, mut backing) = chain.verify_image(path, format)?;
    while let Some(Backing { path, format }) = backing {
        backing = within(&path, || chain.verify_backing(&path, format))?;
    }
    // `qemu-img check` opens the backing files, and never returns from a loop, so it comes last.
    check_consistency(path, format, progress)?;
    for image in &chain.images[1..] {
        within(&image.path, || check_consistency(&image.path, image.format, progress))?;
    }
    Ok((size, chain.files))
}

struct Visited {
    path: PathBuf,
    format: Format,
    /// Its device and inode numbers.
    id: (u64, u64),
}

struct Backing {
    path: PathBuf,
    format: Option<Format>,
}

struct Chain {
    references: References,
    /// The format of the first image.
    format: Format,
    is_stated: bool,
    files: Vec<PathBuf>,
    /// The first image, and the backing files that are not raw.
    images: Vec<Visited>,
}

fn within<T>(path: &Path, check: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    check().map_err(|cause| Error::InReference { path: path.into(), cause: Box::new(cause) })
}

impl Chain {
    /// Returns the path of a file that an image names, if it may be read.
    fn resolve(&mut self, image: &Path, name: &str) -> Result<PathBuf, Error> {
        let path = image.with_file_name(name);
        // QEMU takes such a name for a protocol.
        let is_url = name.split('/').next().is_some_and(|first| first.contains(':'));
        match self.references {
            References::None => Err(Error::UntrustedReference { name: name.into(), format: self.format }),
            References::Unpacked | References::UnpackedExtents
                if is_url || name.contains('/') || !path.is_symlink() =>
            {
                Err(Error::OutsideReference(name.into()))
            }
            References::Any if is_url => Err(Error::UnverifiableReference(name.into())),
            _ => {
                self.files.push(path.clone());
                Ok(path)
            }
        }
    }

    fn verify_image(&mut self, path: &Path, format: Format) -> Result<(u64, Option<Backing>), Error> {
        let (file, length) = tables::open(path)?;
        let id = file.metadata().map(|metadata| (metadata.dev(), metadata.ino()))?;
        if self.images.iter().any(|image| image.id == id) {
            return Err(Error::Unusable("the backing files form a loop; correct it with `qemu-img rebase -u`"));
        }
        self.images.push(Visited { path: path.into(), format, id });
        // Opening an image makes QEMU open its extents and its data file, so these are checked first.
        let layout = tables::check(format, &file, length)?;
        match &layout {
            Layout::Extent if !self.is_stated => {
                return Err(Error::Unusable(
                    "it is one extent of a VMDK; import the descriptor, which is the small .vmdk file beside it",
                ));
            }
            Layout::Whole | Layout::Extent => {}
            Layout::Extents(extents) => extents.iter().try_for_each(|extent| self.verify_extent(path, extent))?,
            Layout::DataFile { name, end } => {
                let data = self.resolve(path, name)?;
                // QEMU looks for a relative name in its working directory.
                if Path::new(name).is_relative() {
                    return Err(Error::UnverifiableReference(name.clone()));
                }
                within(&data, || tables::require("its data", *end, tables::open(&data)?.1))?;
            }
        }
        let info = info(path, Some(format))?;
        let size =
            info["virtual-size"].as_u64().ok_or_else(|| Error::Qemu("`qemu-img info` reports no size".into()))?;
        if info["encrypted"] == true {
            return Err(Error::Unusable("the image is encrypted; decrypt it with `qemu-img convert` first"));
        }
        if let Layout::Extents(extents) = &layout
            && extents.iter().fold(0, |sum: u64, extent| sum.saturating_add(extent.sectors)) != size / SECTOR
        {
            return Err(Error::Corrupt("its extents do not have the sizes that its descriptor lists".into()));
        }
        let Some(name) = info["backing-filename"].as_str() else { return Ok((size, None)) };
        if self.references == References::UnpackedExtents {
            return Err(Error::Unusable("it has a backing file; merge them with `qemu-img convert` first"));
        }
        let backing = self.resolve(path, name)?;
        let known = |format| Format::of_name(format).ok_or_else(|| Error::UnverifiableReference(name.into()));
        let format = info["backing-filename-format"].as_str().map(known).transpose()?;
        Ok((size, Some(Backing { path: backing, format })))
    }

    fn verify_extent(&mut self, descriptor: &Path, extent: &Extent) -> Result<(), Error> {
        let path = self.resolve(descriptor, &extent.name)?;
        within(&path, || {
            let (file, length) = tables::open(&path)?;
            match extent.kind {
                ExtentKind::Flat { start } => {
                    tables::require("its data", start.saturating_add(extent.sectors).saturating_mul(SECTOR), length)
                }
                ExtentKind::Sparse => tables::check_sparse_extent(&file, length),
            }
        })
    }

    fn verify_backing(&mut self, path: &Path, format: Option<Format>) -> Result<Option<Backing>, Error> {
        let (file, length) = tables::open(path)?;
        let (head, _) = tables::read_ends(&file, length)?;
        match (format, Content::of(&head)) {
            (Some(Format::Raw), _) => {}
            (Some(format), _) | (None, Content::Image(format)) => return Ok(self.verify_image(path, format)?.1),
            (None, _) if info(path, None)?["format"] == "raw" => {}
            (None, _) => return Err(Error::UnverifiableReference(path.display().to_string())),
        }
        signatures::find(&head).map(|signature| tables::require("its content", signature.end, length)).transpose()?;
        Ok(None)
    }
}

fn qemu_img(arguments: &[&str], path: &Path, format: Option<Format>) -> Command {
    let mut command = Command::new("qemu-img");
    command.args(arguments).args(format.iter().flat_map(|format| ["-f".into(), format.to_string()]));
    command.arg(path).stdin(Stdio::null());
    command
}

fn check_consistency(path: &Path, format: Format, progress: &dyn Progress) -> Result<(), Error> {
    let mut command = qemu_img(&["check"], path, Some(format));
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map_err(Error::NoQemu)?;
    while !progress.is_cancelled() {
        match child.try_wait()?.map(|status| status.code()) {
            Some(Some(CORRUPT)) => return Err(Error::Corrupt("`qemu-img check` finds errors".into())),
            // Other failures mean leaked space, or a format that has no check.
            Some(_) => return Ok(()),
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
    child.kill().and_then(|()| child.wait())?;
    Err(Error::Cancelled)
}

fn info(path: &Path, format: Option<Format>) -> Result<Value, Error> {
    let output = qemu_img(&["info", "--output=json"], path, format).output().map_err(Error::NoQemu)?;
    if !output.status.success() {
        return Err(Error::Qemu(String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|e| Error::Qemu(format!("unexpected output of `qemu-img info`: {e}")))
}
