//! Reads zip archives.

use super::Members;
use crate::Error;
use crate::stream::{Decoded, Watched};
use std::io::BufReader;
use std::path::PathBuf;
use zip::ZipArchive;
use zip::result::ZipError;

const KIND: &str = "zip archive";

pub(crate) fn read_zip(file: Watched<'_>, members: &mut Members<'_, '_>) -> Result<(), Error> {
    let mut archive = ZipArchive::new(BufReader::with_capacity(128 << 10, file)).map_err(convert)?;
    for index in 0..archive.len() {
        let entry = archive.by_index(index).map_err(convert)?;
        if entry.is_file() {
            // A name that is not what its archive declares is still good enough to choose a member by.
            let name = entry.name().unwrap_or_else(|_| String::from_utf8_lossy(entry.name_raw())).into_owned();
            members.add(&PathBuf::from(name), entry.size(), &mut Decoded(KIND, entry))?;
        }
    }
    Ok(())
}

fn convert(error: ZipError) -> Error {
    match error {
        ZipError::Io(e) => Error::of_decoder(KIND, e),
        ZipError::UnsupportedArchive(_) | ZipError::CompressionMethodNotSupported(_) => {
            Error::Unusable("the zip archive is encrypted, split or compressed by an unusual method; unpack it first")
        }
        other => Error::Unpack { kind: KIND, cause: other.to_string() },
    }
}
