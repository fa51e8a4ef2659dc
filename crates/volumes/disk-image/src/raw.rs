//! Reads raw disks, and checks that they are as large as their content says.

use crate::content::Content;
use crate::signatures::{self, Signature};
use crate::stream::{Progress, Stream, Watched, check_cancelled, read_up_to};
use crate::{Error, Format, SECTOR, tables};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(crate) enum Data<'a> {
    File(Watched<'a>),
    Stream(Stream<'a>),
}

/// What the start and the name of a raw disk demand of the rest.
pub(crate) struct Expectation {
    signature: Option<Signature>,
    /// The format that the name stands for, unless the content shows that the name is wrong.
    named: Format,
    /// The user has asked for the data as it is.
    is_verbatim: bool,
}

impl Expectation {
    pub fn new(head: &[u8], name: &Path, is_verbatim: bool) -> Expectation {
        let named = match Format::of_extension(name) {
            // A fixed VHD that has lost its end looks like a raw disk.
            Format::Vpc => Format::Vpc,
            Format::Vmdk if name.to_string_lossy().ends_with("-flat.vmdk") => Format::Raw,
            _ if Content::of(head) == Content::Disk => Format::Raw,
            format => format,
        };
        Expectation { signature: signatures::find(head), named, is_verbatim }
    }

    fn check(&self, size: u64) -> Result<(), Error> {
        match self.named {
            _ if self.is_verbatim => Ok(()),
            Format::Raw => check_size(self.signature, size),
            format => Err(Error::NoSignature(format)),
        }
    }
}

pub(crate) fn check_size(signature: Option<Signature>, length: u64) -> Result<(), Error> {
    match signature {
        Some(Signature { part, end }) if end > length => Err(Error::TruncatedRaw { part, end, length }),
        _ => Ok(()),
    }
}

pub struct RawDisk<'a> {
    data: Data<'a>,
    expectation: Expectation,
    offset: u64,
    last_sector: Vec<u8>,
    progress: &'a dyn Progress,
}

pub struct RawSummary {
    /// It is less than the data read if that ends with the footer of a fixed VHD.
    pub size: u64,
    /// A sign of truncation that was ignored, because the user has stated the format.
    pub warning: Option<String>,
}

impl<'a> RawDisk<'a> {
    pub(crate) fn new(data: Data<'a>, expectation: Expectation, progress: &'a dyn Progress) -> Result<Self, Error> {
        let disk = RawDisk { data, expectation, offset: 0, last_sector: Vec::new(), progress };
        disk.size().map(|size| disk.expectation.check(size)).transpose()?;
        Ok(disk)
    }

    /// The size of a stream is known only at its end.
    pub fn size(&self) -> Option<u64> {
        match &self.data {
            Data::File(file) => file.length,
            Data::Stream(_) => None,
        }
    }

    /// The size without the holes of a file.
    pub fn allocated(&self) -> Option<u64> {
        let Data::File(watched) = &self.data else { return None };
        let regular = watched.file.metadata().ok().filter(|metadata| metadata.is_file());
        Some(regular.map_or(u64::MAX, |metadata| metadata.blocks() * 512).min(watched.length?))
    }

    /// Returns the next `length` bytes with their offset, and skips the holes of a file. `length` is a multiple of 512.
    pub fn read(&mut self, length: usize) -> Result<Option<(u64, Vec<u8>)>, Error> {
        check_cancelled(self.progress)?;
        let piece = match &mut self.data {
            Data::File(watched) => {
                self.offset = match seek(&watched.file, SeekFrom::Data(self.offset)) {
                    Ok(data) => data,
                    Err(Errno::NXIO) => seek(&watched.file, SeekFrom::End(0)).map_err(std::io::Error::from)?,
                    Err(_) => self.offset,
                };
                watched.position = self.offset;
                read_up_to(watched, length)?
            }
            Data::Stream(stream) => read_up_to(stream, length)?,
        };
        if piece.is_empty() {
            return Ok(None);
        }
        let offset = self.offset;
        self.offset += piece.len() as u64;
        self.last_sector = piece[piece.len().saturating_sub(SECTOR as usize)..].to_vec();
        Ok(Some((offset, piece)))
    }

    /// Checks that the disk was complete, after [`Self::read`] has reached its end.
    pub fn finish(self) -> Result<RawSummary, Error> {
        if self.size().is_some_and(|size| size != self.offset) {
            return Err(Error::Resized);
        }
        if !self.expectation.is_verbatim && tables::is_vhd_footer(&self.last_sector) {
            return Ok(RawSummary { size: tables::fixed_vhd_size(&self.last_sector, self.offset)?, warning: None });
        }
        self.expectation.check(self.offset)?;
        let warning = self.expectation.signature.filter(|signature| signature.end > self.offset).map(|signature| {
            let Signature { part, end } = signature;
            format!("the image may be truncated: it has {} bytes, but its {part} needs {end}", self.offset)
        });
        Ok(RawSummary { size: self.offset, warning })
    }
}
