//! Unpacks an input layer by layer, until a disk appears.

use crate::archive::{Members, is_requested, read_tar, read_zip};
use crate::chain::{self, References};
use crate::compression::{is_named_as_compressed, plain_name};
use crate::content::Content;
use crate::raw::{Data, Expectation, RawDisk};
use crate::scratch::Scratch;
use crate::stream::{Progress, Stream, Watched};
use crate::{Error, Format, tables};
use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

/// An archive can contain itself.
const LAYERS_MAX: u32 = 8;
/// Enough for a compressed image in a compressed archive.
const UNTRUSTED_LAYERS_MAX: u32 = 5;

#[derive(Clone, Copy, Default)]
pub struct Options<'a> {
    /// The format of the disk image inside any compression or archive. Raw without `member` unpacks nothing.
    pub format: Option<Format>,
    /// The file to take from an archive.
    pub member: Option<&'a str>,
    /// The input comes from a user without access to this host. It gets little memory, and may have no backing file.
    pub is_untrusted: bool,
}

pub enum Disk<'a> {
    Raw(RawDisk<'a>),
    Image(Image<'a>),
}

/// A complete image in a format other than raw.
pub struct Image<'a> {
    /// An absolute path, which is valid as long as this value exists.
    pub path: PathBuf,
    pub format: Format,
    /// The size of the disk.
    pub size: u64,
    /// The backing, extent and data files on this host that belong to it.
    pub other_files: Vec<PathBuf>,
    _scratch: Option<Scratch<'a>>,
}

/// A file, a block device or a pipe, of which nothing has been read yet.
pub struct Input {
    file: File,
    /// `None` for standard input.
    path: Option<PathBuf>,
}

impl Input {
    /// The path `-` stands for standard input.
    pub fn open(path: &Path) -> Result<Input, Error> {
        if path == Path::new("-") {
            return Ok(Input { file: std::io::stdin().as_fd().try_clone_to_owned()?.into(), path: None });
        }
        Ok(Input { file: File::open(path)?, path: Some(std::path::absolute(path)?) })
    }

    /// Unpacks and verifies as much as is possible before the disk is copied.
    pub fn examine<'a>(self, options: Options<'a>, progress: &'a dyn Progress) -> Result<Disk<'a>, Error> {
        let name = self.path.clone().unwrap_or_default();
        let mut layers = Layers { options, progress, name, depth: 0 };
        match self.path {
            Some(path) if tables::is_seekable(&self.file.metadata()?) => {
                // A name such as /dev/stdin means another file to `qemu-img`.
                let is_descriptor = ["/dev/stdin", "/dev/fd", "/proc/self"].iter().any(|own| path.starts_with(own));
                layers.open_file(
                    self.file,
                    if is_descriptor { path.canonicalize().unwrap_or(path) } else { path },
                    None,
                )
            }
            _ => layers.open_stream(Stream::new(Watched { file: self.file, position: 0, length: None, progress })?),
        }
    }
}

struct Layers<'a> {
    /// `member` is cleared once it has been found.
    options: Options<'a>,
    progress: &'a dyn Progress,
    /// The name of the current layer.
    name: PathBuf,
    depth: u32,
}

impl<'a> Layers<'a> {
    fn is_verbatim(&self) -> bool {
        self.options.format == Some(Format::Raw) && self.options.member.is_none()
    }

    /// Decides how to read the current layer. A fixed VHD has its only header in `last_sector`.
    fn identify(&mut self, head: &[u8], last_sector: &[u8]) -> Result<Content, Error> {
        self.depth += 1;
        let layers_max = if self.options.is_untrusted { UNTRUSTED_LAYERS_MAX } else { LAYERS_MAX };
        let (content, has_footer) = (Content::of(head), tables::is_vhd_footer(last_sector));
        match (content, self.options.format) {
            _ if head.is_empty() => Err(Error::Empty),
            _ if self.depth > layers_max => Err(Error::Unusable("it is packed too many times; unpack it first")),
            _ if self.is_verbatim() => Ok(Content::Unknown),
            _ if content.is_packed() && !has_footer => Ok(content),
            _ if self.options.member.is_some() => Err(Error::Unusable("it is not an archive; leave out --member")),
            (Content::Image(found), Some(stated)) if found == stated => Ok(content),
            (Content::Image(_), None) => Ok(content),
            (_, None | Some(Format::Vpc)) if has_footer => Ok(Content::Image(Format::Vpc)),
            (Content::NotADisk(kind), _) => Err(Error::NotADisk(kind)),
            (Content::Unsupported(kind), _) => Err(Error::Unsupported(kind)),
            // Some compressors write no signature.
            (Content::Unknown, None) if is_named_as_compressed(&self.name) => {
                Err(Error::Unsupported("a file that is named like a compressed one but has no known signature"))
            }
            (Content::Disk | Content::Unknown, Some(Format::Vpc)) => Ok(Content::Image(Format::Vpc)),
            (_, Some(stated)) => Err(Error::WrongFormat(stated)),
            (_, None) => Ok(content),
        }
    }

    /// `scratch` holds the file if it was unpacked.
    fn open_file(&mut self, file: File, path: PathBuf, scratch: Option<Scratch<'a>>) -> Result<Disk<'a>, Error> {
        let length = tables::length_of(&file)?;
        let (head, last_sector) = tables::read_ends(&file, length)?;
        let watched = Watched { file, position: 0, length: Some(length), progress: self.progress };
        match self.identify(&head, &last_sector)? {
            Content::Zip => self.open_archive(|members| read_zip(watched, members)),
            content if content.is_packed() => self.unpack(content, Stream::new(watched)?),
            Content::Image(format) => {
                let references = match (&scratch, self.options.format) {
                    (Some(_), _) if self.options.is_untrusted => References::UnpackedExtents,
                    (Some(_), _) => References::Unpacked,
                    (None, Some(_)) => References::Any,
                    (None, None) => References::None,
                };
                let (size, mut other_files) =
                    chain::verify(&path, format, references, self.options.format.is_some(), self.progress)?;
                other_files.retain(|_| scratch.is_none());
                Ok(Disk::Image(Image { path, format, size, other_files, _scratch: scratch }))
            }
            _ => self.raw(Expectation::new(&head, &self.name, self.is_verbatim()), Data::File(watched)),
        }
    }

    fn open_stream(&mut self, stream: Stream<'a>) -> Result<Disk<'a>, Error> {
        match self.identify(stream.head(), &[])? {
            Content::Disk | Content::Unknown => {
                self.raw(Expectation::new(stream.head(), &self.name, self.is_verbatim()), Data::Stream(stream))
            }
            content => self.unpack(content, stream),
        }
    }

    fn unpack(&mut self, content: Content, mut stream: Stream<'a>) -> Result<Disk<'a>, Error> {
        match content {
            Content::Compressed(compression) => {
                self.name = plain_name(&self.name);
                self.open_stream(compression.decode(stream, self.options.is_untrusted)?)
            }
            Content::Tar => self.open_archive(|members| read_tar(stream, members)),
            // The other formats cannot be read from front to back.
            _ => {
                let mut scratch = Scratch::new(self.progress)?;
                let path = scratch.store(0, self.name.file_name().unwrap_or("image".as_ref()), &mut stream)?;
                self.open_file(File::open(&path)?, path, Some(scratch))
            }
        }
    }

    fn open_archive(
        &mut self,
        read: impl FnOnce(&mut Members<'_, 'a>) -> Result<(), Error>,
    ) -> Result<Disk<'a>, Error> {
        let mut scratch = Scratch::new(self.progress)?;
        let mut members = Members::new(&mut scratch, self.options.member);
        read(&mut members)?;
        let (name, path) = members.choose()?;
        self.options.member.take_if(|requested| is_requested(&name, requested));
        self.name = name.clone();
        self.open_file(File::open(&path)?, path, Some(scratch))
            .map_err(|cause| Error::InMember { name: name.display().to_string(), cause: Box::new(cause) })
    }

    fn raw(&self, expectation: Expectation, data: Data<'a>) -> Result<Disk<'a>, Error> {
        RawDisk::new(data, expectation, self.progress).map(Disk::Raw)
    }
}
