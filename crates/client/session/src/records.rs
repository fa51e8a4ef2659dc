//! The records that features keep in the cluster: JSON in an extended attribute of a file in a reserved directory.
//!
//! A record that cannot be decoded may come from a newer release, so it never counts as absent. Reading it fails, and a
//! [`Listing`] reports it. See `docs/internals/decisions/0166-one-record-store.md`.

mod envelope;
mod listing;
pub mod requests;
mod watcher;

pub use envelope::Envelope;
pub use listing::{Entry, Listing};
pub use watcher::{Watcher, version};

use crate::leader::Leader;
use crate::link::Link;
use crate::{ensure_as, error_as, files, locks};
use anyhow::{Context, Result, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use types::InodeId;
use wire::attributes::Attribute;
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, XATTR_VALUE_MAX, XattrMode};

/// A kind of record. In all methods, `name` is the name of a record's file, and `ino` is that file.
pub trait Record {
    type Value: Serialize + DeserializeOwned;

    /// The directory below the root that has the files.
    const DIRECTORY: &str;
    /// Its entry in [`wire::attributes`] says which keys may read the record.
    const ATTRIBUTE: Attribute;
    const ENVELOPE: Envelope = Envelope::Bare;
    /// The feature level from which the record may be stored. See [`Self::require_level`].
    const LEVEL: Option<u16> = None;
    /// The most files in the directory. See [`Self::is_full`].
    const LIMIT: usize = usize::MAX;
    /// How long [`Self::lock`] waits.
    const LOCK_TIMEOUT: Duration = locks::CHANGE_TIMEOUT;

    /// Names a record in messages, in the singular.
    fn title(name: &str) -> String {
        format!("`/{}/{name}` in the cluster", Self::DIRECTORY)
    }

    /// The error must not quote the record, which may hold secrets.
    fn decode(name: &str, stored: &[u8]) -> Result<Self::Value> {
        Self::ENVELOPE.decode(stored).ok_or_else(|| unreadable(&Self::title(name)))
    }

    /// Returns the error for a value that does not fit into an attribute.
    fn too_large() -> anyhow::Error {
        MetaError::TooLong.into()
    }

    /// Fails below [`Self::LEVEL`]. [`Self::update`] calls it, and a command that writes in another way calls it first.
    fn require_level(link: &mut Link, what: &str) -> Result<()> {
        Self::LEVEL.map_or(Ok(()), |level| require_level(link, level, what))
    }

    /// Whether the directory has reached [`Self::LIMIT`]. Unreadable records count too.
    fn is_full(link: &mut Link) -> Result<bool> {
        Ok(list_files(link, Self::DIRECTORY)?.len() >= Self::LIMIT)
    }

    fn find(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
        find(link, Self::DIRECTORY, name)
    }

    /// Returns the record's file, which is created without a record if it is missing.
    fn find_or_create(link: &mut Link, name: &str) -> Result<InodeId> {
        Self::find(link, name)?.map_or_else(|| create(link, Self::DIRECTORY, name), Ok)
    }

    /// Returns `None` only if the file or its attribute is missing.
    fn get(link: &mut Link, name: &str) -> Result<Option<Self::Value>> {
        Self::find(link, name)?.map_or(Ok(None), |ino| Self::read(link, name, ino))
    }

    /// Like [`Self::get`], for a file that has been found.
    fn read(link: &mut Link, name: &str, ino: InodeId) -> Result<Option<Self::Value>> {
        Self::decode_reply(name, link.meta(Self::read_operation(ino))?)
    }

    /// Like [`Self::read`], but logs a record that cannot be decoded, and returns `None`. This is only for a record whose
    /// loss does no harm, such as a status that its writer measures again.
    fn read_or_warn(link: &mut Link, name: &str, ino: InodeId) -> Result<Option<Self::Value>> {
        let Some(stored) = files::xattr(link, ino, Self::ATTRIBUTE.name)? else { return Ok(None) };
        Ok(Self::decode(name, &stored).inspect_err(|e| tracing::warn!("{e:#}")).ok())
    }

    fn read_operation(ino: InodeId) -> MetaOp {
        MetaOp::Getxattr { ino, name: Self::ATTRIBUTE.name.into() }
    }

    /// Decodes the reply to [`Self::read_operation`].
    fn decode_reply(name: &str, reply: Result<MetaOutcome, MetaError>) -> Result<Option<Self::Value>> {
        match reply {
            Ok(MetaOutcome::Body(stored)) => Self::decode(name, &stored).map(Some),
            Ok(_) => bail!("unexpected reply from the cluster: expected an extended attribute"),
            Err(MetaError::NotFound | MetaError::NoAttr) => Ok(None),
            Err(e) => Err(e).with_context(|| format!("cannot read {}", Self::title(name))),
        }
    }

    fn list(link: &mut Link) -> Result<Listing<Self::Value>> {
        Self::list_where(link, |_| true)
    }

    /// Like [`Self::list`], for the files whose names `is_wanted` selects.
    fn list_where(link: &mut Link, is_wanted: impl Fn(&str) -> bool) -> Result<Listing<Self::Value>> {
        let mut listing = Listing::new();
        for (name, attr) in list_files(link, Self::DIRECTORY)? {
            if is_wanted(&name) {
                let decoded = Self::decode_reply(&name, link.meta(Self::read_operation(attr.ino))?);
                listing.add(name, attr, decoded);
            }
        }
        Ok(listing)
    }

    fn write(link: &mut Link, ino: InodeId, value: &Self::Value) -> Result<()> {
        Self::write_as(link, ino, value, XattrMode::Either)?.map_err(files::creation_error)
    }

    /// Like [`Self::write`], but leaves the leader's refusal to the caller.
    fn write_as(link: &mut Link, ino: InodeId, value: &Self::Value, mode: XattrMode) -> Result<Result<(), MetaError>> {
        let value = Self::ENVELOPE.encode(value)?;
        if value.len() > XATTR_VALUE_MAX {
            return Err(Self::too_large());
        }
        Ok(link.meta(MetaOp::Setxattr { ino, name: Self::ATTRIBUTE.name.into(), value, mode })?.map(drop))
    }

    /// Stores a record without reading the old one. A new file gets its name only once it has the record.
    fn put(link: &mut Link, name: &str, value: &Self::Value) -> Result<()> {
        match Self::find(link, name)? {
            Some(ino) => Self::write(link, ino, value),
            None => Self::put_new(link, name, value),
        }
    }

    /// Like [`Self::put`], but fails if the file exists.
    fn put_new(link: &mut Link, name: &str, value: &Self::Value) -> Result<()> {
        let parent = files::create_directory(link, Self::DIRECTORY)?;
        let ino = files::create_unnamed(link, parent, name)?.ino;
        Self::write(link, ino, value)?;
        link.meta(MetaOp::Link { ino, parent, name: name.into() })?.map_err(files::creation_error)?;
        Ok(())
    }

    /// Keeps other commands from changing the record until this session ends.
    fn lock(link: &mut Link, name: &str, ino: InodeId) -> Result<()> {
        locks::lock_for_change(link, ino, &Self::title(name), Self::LOCK_TIMEOUT)
    }

    /// Changes a record under its lock. `change` gets the stored record. It returns the record to store, if that differs,
    /// and a result.
    ///
    /// `change` first runs without the lock, so that a call that changes nothing commits nothing and does not wait.
    fn update<T>(
        link: &mut Link,
        name: &str,
        change: impl Fn(Option<Self::Value>) -> Result<(Option<Self::Value>, T)>,
    ) -> Result<T> {
        let existing = Self::find(link, name)?;
        let stored = existing.map_or(Ok(None), |ino| Self::read(link, name, ino))?;
        if let (None, result) = change(stored)? {
            return Ok(result);
        }
        Self::require_level(link, &Self::title(name))?;
        let ino = existing.map_or_else(|| create(link, Self::DIRECTORY, name), Ok)?;
        Self::lock(link, name, ino)?;
        let (changed, result) = change(Self::read(link, name, ino)?)?;
        if let Some(value) = changed {
            Self::write(link, ino, &value)?;
        }
        Ok(result)
    }

    /// Deletes the file, if it exists, whether or not its record can be decoded.
    fn delete(link: &mut Link, name: &str) -> Result<()> {
        let Some(parent) = files::directory(link, Self::DIRECTORY)? else { return Ok(()) };
        match link.meta(MetaOp::Unlink { parent, name: name.into(), keep: false })? {
            Ok(_) | Err(MetaError::NotFound) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    /// Returns the [`version`] of the record's file.
    fn watch(watcher: &mut Watcher, name: &str) -> Result<Option<u64>> {
        watcher.version(&format!("{}/{name}", Self::DIRECTORY))
    }
}

/// Returns the usual error for a record that cannot be decoded.
pub fn unreadable(title: &str) -> anyhow::Error {
    error_as!(Unsupported, "cannot read {title}; use the release that wrote it")
}

/// Fails below a feature level. `what` is the subject of "… needs feature level".
pub fn require_level(link: &mut Link, level: u16, what: &str) -> Result<()> {
    let status = Leader::of(link)?.status(&wire::admin::Request::Status)?;
    ensure_as!(
        Unsupported,
        u16::from(status.level) >= level,
        "{what} needs feature level {level}; upgrade all servers and run `pstorage upgrade finalize`"
    );
    Ok(())
}

pub(crate) fn list_files(link: &mut Link, directory: &str) -> Result<Vec<(String, Attr)>> {
    let mut all = Vec::new();
    let Some(ino) = files::directory(link, directory)? else { return Ok(all) };
    let mut after = Vec::new();
    loop {
        let MetaOutcome::Names { entries, end } = link.meta(MetaOp::Readdir { ino, after, limit: 1024 })?? else {
            bail!("unexpected reply from the cluster: expected a listing");
        };
        after = entries.last().map(|entry| entry.name.clone()).unwrap_or_default();
        all.extend(entries.into_iter().map(|entry| (String::from_utf8_lossy(&entry.name).into_owned(), entry.attr)));
        if end {
            return Ok(all);
        }
    }
}

/// Returns a file in a directory below the root.
pub fn find(link: &mut Link, directory: &str, name: &str) -> Result<Option<InodeId>> {
    let Some(parent) = files::directory(link, directory)? else { return Ok(None) };
    Ok(files::lookup(link, parent, name)?.map(|(_, file)| file.ino))
}

/// Creates a file without a record. Returns the existing file if another host has just created it.
pub fn create(link: &mut Link, directory: &str, name: &str) -> Result<InodeId> {
    let parent = files::create_directory(link, directory)?;
    let ino = files::create_unnamed(link, parent, name)?.ino;
    match link.meta(MetaOp::Link { ino, parent, name: name.into() })? {
        Ok(_) => Ok(ino),
        Err(MetaError::Exists) => {
            find(link, directory, name)?.with_context(|| format!("/{directory}/{name} was removed"))
        }
        Err(e) => Err(e.into()),
    }
}

/// For tests: asserts that a record lives at `path` in `attribute`, and that decoding and encoding `json` changes no byte.
#[track_caller]
pub fn assert_stored_form<R: Record>(path: &str, attribute: &str, json: &str) {
    let (directory, name) = path.rsplit_once('/').expect("the path has a directory");
    assert_eq!(format!("/{}", R::DIRECTORY), directory);
    assert_eq!(R::ATTRIBUTE.name, attribute);
    let value = R::decode(name, json.as_bytes()).expect("the stored form can be decoded");
    let encoded = R::ENVELOPE.encode(&value).expect("the record can be encoded");
    assert_eq!(String::from_utf8_lossy(&encoded), json);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    struct Number;

    impl Record for Number {
        type Value = u32;
        const DIRECTORY: &str = ".numbers";
        const ATTRIBUTE: Attribute = wire::attributes::HOST;
    }

    #[test]
    fn only_a_missing_file_or_attribute_counts_as_absent() {
        let body = |text: &str| Ok(MetaOutcome::Body(text.into()));
        assert_eq!(Number::decode_reply("n", body("7")).unwrap(), Some(7));
        for missing in [MetaError::NotFound, MetaError::NoAttr] {
            assert_eq!(Number::decode_reply("n", Err(missing)).unwrap(), None);
        }
        let refused = Number::decode_reply("n", Err(MetaError::ClientOnlyKey)).unwrap_err();
        assert_eq!(ErrorKind::of(&refused), ErrorKind::PermissionDenied);
        let error = Number::decode_reply("n", body(r#""secret""#)).unwrap_err();
        assert_eq!(ErrorKind::of(&error), ErrorKind::Unsupported);
        assert_eq!(format!("{error:#}"), "cannot read `/.numbers/n` in the cluster; use the release that wrote it");
    }
}
