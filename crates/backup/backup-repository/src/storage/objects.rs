//! The objects of a target, each named by the hash of its content.

use crate::format::envelope::MAX_BYTES;
use crate::{Corruption, Error, Id, Result};
use backup_target::{ErrorKind, Object, Target};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The ids and sizes of the objects of one kind.
pub type Sizes = BTreeMap<Id, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Key,
    Lock,
    /// See [`super::damage`].
    Damage,
    /// See [`super::read_log`].
    ReadLog,
    Snapshot,
    Index,
    Pack,
}

impl Kind {
    pub fn directory(self) -> &'static str {
        match self {
            Self::Key => "keys",
            Self::Lock | Self::Damage | Self::ReadLog => "locks",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
        }
    }

    pub fn name(self, id: Id) -> String {
        match self {
            Self::Pack => format!("{}/{id:.2}/{id}", self.directory()),
            Self::Damage => format!("{}/damage-{id}", self.directory()),
            Self::ReadLog => format!("{}/read-{id}", self.directory()),
            _ => format!("{}/{id}", self.directory()),
        }
    }

    /// Returns `None` for a name that the format does not define.
    pub fn id_of(self, object: &Object) -> Option<Id> {
        let id = object.name.rsplit(['/', '-']).next()?.parse().ok()?;
        (self.name(id) == object.name).then_some(id)
    }

    pub fn select(self, objects: &[Object]) -> Sizes {
        objects.iter().filter_map(|object| Some((self.id_of(object)?, object.size))).collect()
    }

    fn max_bytes(self) -> usize {
        match self {
            Self::Key | Self::Lock => 1 << 20,
            Self::Damage | Self::ReadLog | Self::Snapshot | Self::Index => 64 << 20,
            Self::Pack => MAX_BYTES,
        }
    }
}

pub struct Objects {
    pub target: Arc<dyn Target>,
}

impl Objects {
    pub fn list(&self, kind: Kind) -> Result<Sizes> {
        Ok(kind.select(&self.target.list(kind.directory())?))
    }

    /// Like [`Self::list`], with all that the target reports.
    pub fn describe(&self, kind: Kind) -> Result<BTreeMap<Id, Object>> {
        let objects = self.target.list(kind.directory())?;
        Ok(objects.into_iter().filter_map(|object| Some((kind.id_of(&object)?, object))).collect())
    }

    pub fn create(&self, kind: Kind, data: &[u8]) -> Result<Id> {
        let id = Id::of(data);
        match self.target.create(&kind.name(id), data) {
            // The content includes a random nonce, so only an earlier attempt of this call can have stored it.
            Err(error) if matches!(error.kind, ErrorKind::AlreadyExists) => match self.read(kind, id) {
                Err(error) if error.is_missing_object() => Err(Error::UploadRefused(kind.name(id))),
                result => result.map(|_| id),
            },
            result => Ok(result.map(|()| id)?),
        }
    }

    pub fn read(&self, kind: Kind, id: Id) -> Result<Vec<u8>> {
        let data = self.read_unverified(kind, id)?;
        if Id::of(&data) == id { Ok(data) } else { Err(Corruption::Hash.at(kind.name(id))) }
    }

    pub fn read_unverified(&self, kind: Kind, id: Id) -> Result<Vec<u8>> {
        let name = kind.name(id);
        self.target.read(&name, kind.max_bytes()).map_err(|error| classify(error, name))
    }

    pub fn read_pack_range(&self, id: Id, range: Range<usize>) -> Result<Vec<u8>> {
        let name = Kind::Pack.name(id);
        if range.len() > MAX_BYTES {
            return Err(Corruption::Size.at(name));
        }
        self.target.read_range(&name, range.start as u64, range.len()).map_err(|error| classify(error, name))
    }

    pub fn delete(&self, kind: Kind, id: Id) -> Result<()> {
        Ok(self.target.delete(&kind.name(id))?)
    }
}

fn classify(error: backup_target::Error, name: String) -> Error {
    match error.kind {
        ErrorKind::NotFound => Corruption::Missing.at(name),
        ErrorKind::OutOfRange | ErrorKind::TooLarge => Corruption::Size.at(name),
        _ => error.into(),
    }
}
