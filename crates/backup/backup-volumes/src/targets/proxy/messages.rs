//! A message is JSON followed by the data of an object. Each of the two parts starts with its length in four bytes, little-endian.

use backup_target::ErrorKind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

/// More than the largest pack, and than the longest listing.
pub const PART_BYTES_MAX: usize = 512 << 20;

/// The first message of a connection.
#[derive(Serialize, Deserialize)]
pub struct Open {
    pub target: String,
}

#[derive(Serialize, Deserialize)]
pub struct Request {
    /// An object, or the directory to list.
    pub name: String,
    pub action: Action,
}

#[derive(Serialize, Deserialize)]
pub enum Action {
    Create,
    Read {
        limit: usize,
    },
    ReadRange {
        offset: u64,
        length: usize,
    },
    /// The reply's data is the JSON of the names and sizes.
    List,
    /// Like `List`, with the times in milliseconds since 1970. A dashboard of release 0.4 does not ask for them.
    ListWithTimes,
    Delete,
    RemovePartialUploads,
}

/// The data of the reply to [`Open`] if the scheduler knows [`Action::ListWithTimes`]. Release 0.4 sends no data.
pub const LISTS_TIMES: &[u8] = b"times";

pub type Reply = Result<(), Failure>;

/// The errors of a directory on which a repository decides.
#[derive(Serialize, Deserialize)]
pub enum Failure {
    NotFound,
    AlreadyExists,
    OutOfRange,
    TooLarge,
    Full,
    AccessDenied,
    Other(String),
}

impl From<ErrorKind> for Failure {
    fn from(kind: ErrorKind) -> Failure {
        match kind {
            ErrorKind::NotFound => Failure::NotFound,
            ErrorKind::AlreadyExists => Failure::AlreadyExists,
            ErrorKind::OutOfRange => Failure::OutOfRange,
            ErrorKind::TooLarge => Failure::TooLarge,
            ErrorKind::Full => Failure::Full,
            ErrorKind::AccessDenied => Failure::AccessDenied,
            other => Failure::Other(other.to_string()),
        }
    }
}

impl From<Failure> for ErrorKind {
    fn from(failure: Failure) -> ErrorKind {
        match failure {
            Failure::NotFound => ErrorKind::NotFound,
            Failure::AlreadyExists => ErrorKind::AlreadyExists,
            Failure::OutOfRange => ErrorKind::OutOfRange,
            Failure::TooLarge => ErrorKind::TooLarge,
            Failure::Full => ErrorKind::Full,
            Failure::AccessDenied => ErrorKind::AccessDenied,
            Failure::Other(message) => ErrorKind::Io(io::Error::other(message)),
        }
    }
}

pub fn send(stream: &mut impl Write, header: &impl Serialize, data: &[u8]) -> io::Result<()> {
    for part in [&serde_json::to_vec(header)?, data] {
        stream.write_all(&u32::try_from(part.len()).map_err(io::Error::other)?.to_le_bytes())?;
        stream.write_all(part)?;
    }
    Ok(())
}

pub fn receive<T: DeserializeOwned>(stream: &mut impl Read) -> io::Result<(T, Vec<u8>)> {
    Ok((serde_json::from_slice(&receive_part(stream)?)?, receive_part(stream)?))
}

fn receive_part(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > PART_BYTES_MAX {
        return Err(io::Error::other("the message is too large"));
    }
    let mut part = vec![0; length];
    stream.read_exact(&mut part).map(|()| part)
}
