//! Gives volumes their keys, and changes the keys that wrap those.

use super::VolumeFile;
use anyhow::{Context, Result};
use session::error::{ErrorKind, OrError};
use session::files::{self, creation_error};
use session::leader::Leader;
use session::link::Link;
use session::{bail_as, ensure_as};
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;
use wire::names::{MetaError, MetaOp, XattrMode};
use wire::volume::{ENCRYPTION_LEVEL, ENCRYPTION_XATTR, VolumeEvent};

pub use encryption::{Error, Header, KeyName, Keyring, SECTOR, Secret};
pub use volume_stack::keyring;

/// A named key is accepted if it opens one of this many volumes that have its name.
const KEY_SAMPLES: usize = 4;

/// Returns `None` for a plain volume.
pub fn header(link: &mut Link, ino: InodeId) -> Result<Option<Header>> {
    Ok(files::xattr(link, ino, ENCRYPTION_XATTR)?.map(|stored| Header::decode(&stored)).transpose()?)
}

/// The file must be new, or else be locked for a change and have the same volume key already.
pub fn set_header(link: &mut Link, ino: InodeId, header: &Header) -> Result<()> {
    store_header(&mut Leader::open(&link.at)?, link, ino, header)
}

fn store_header(leader: &mut Leader, link: &mut Link, ino: InodeId, header: &Header) -> Result<()> {
    // An older leader would store the attribute, and then let older gateways write plain text.
    let is_known = leader.call(|_| true, |leader| Ok(Some(leader.serves_encryption())))?;
    let name = ENCRYPTION_XATTR.into();
    let value = header.to_string().into_bytes();
    match is_known.then(|| link.meta(MetaOp::Setxattr { ino, name, value, mode: XattrMode::Either })).transpose()? {
        Some(Ok(_)) => Ok(()),
        None | Some(Err(MetaError::LevelTooLow)) => bail_as!(
            Unsupported,
            "encrypted volumes need feature level {ENCRYPTION_LEVEL}; upgrade all servers and run `pstorage upgrade finalize`"
        ),
        Some(Err(e)) => Err(creation_error(e)),
    }
}

/// Gives a file that has neither a name nor content a new random key.
pub fn encrypt(link: &mut Link, ino: InodeId, key: KeyName) -> Result<()> {
    wrap(link, ino, key, |secret| Ok(Header::generate(secret)?))
}

/// Stores the header that `make` wraps with a key, unless existing volumes have another one under its name. A key command
/// may have printed an error message, and nothing could open the volume later.
fn wrap(link: &mut Link, ino: InodeId, key: KeyName, make: impl FnOnce(&Secret) -> Result<Header>) -> Result<()> {
    let secret = keyring().load(key)?;
    let mut leader = Leader::open(&link.at)?;
    ensure_as!(
        InvalidInput,
        is_known_key(&mut leader, link, &secret)?,
        "this host's encryption key `{key}` differs from the one that other volumes have under that name; install theirs, or give \
         this key another name"
    );
    store_header(&mut leader, link, ino, &make(&secret)?)
}

/// Whether a key opens one of the first volumes that this site has wrapped under its name, or there are none.
fn is_known_key(leader: &mut Leader, link: &mut Link, secret: &Secret) -> Result<bool> {
    let key = secret.name;
    let mut failures = 0;
    let mut tried = BTreeSet::new();
    // The first volumes usually decide. All are listed only if some of those have been received.
    for wanted in [KEY_SAMPLES, usize::MAX] {
        let count = |all: &BTreeMap<_, String>| all.values().filter(|name| *name == key.as_str()).count();
        let all = leader.call(|_| true, |leader| leader.encryption_keys_until(|all| count(all) >= wanted).map(Some))?;
        let is_complete = count(&all) < wanted;
        for (ino, _) in all.into_iter().filter(|(ino, name)| name == key.as_str() && tried.insert(*ino)) {
            // One may have been deleted or rekeyed since.
            let own = header(link, ino).ok().flatten().filter(|header| header.key == key && !header.is_received);
            match own.map(|header| header.unlock(secret)) {
                Some(Ok(_)) => return Ok(true),
                Some(Err(_)) if failures + 1 == KEY_SAMPLES => return Ok(false),
                Some(Err(_)) => failures += 1,
                None => {}
            }
        }
        if is_complete {
            break;
        }
    }
    Ok(failures == 0)
}

/// Whether this host has the key that opens a header.
pub fn can_unlock(header: &Header) -> bool {
    keyring().load(header.key).is_ok_and(|secret| header.unlock(&secret).is_ok())
}

/// Wraps a volume's key with another key, unless it has that one already. Returns the name of the one that it had.
pub fn rewrap(link: &mut Link, ino: InodeId, key: KeyName) -> Result<Option<KeyName>> {
    let Some(old) = header(link, ino)? else { return Ok(None) };
    if old.key != key {
        wrap(link, ino, key, |secret| match old.rewrap(secret, secret) {
            // A site that uses the old name for another key has the sender's key under the new name.
            Ok(renamed) => Ok(renamed),
            Err(_) => Ok(old.rewrap(&keyring().load(old.key)?, secret)?),
        })?;
    }
    Ok(Some(old.key))
}

/// Like [`rewrap`], for a volume from [`super::get_for_change`].
pub fn rekey(link: &mut Link, file: &VolumeFile, key: KeyName) -> Result<KeyName> {
    let name = &file.name;
    let old = rewrap(link, file.ino, key).with_context(|| format!("cannot rekey volume `{name}`"))?;
    let old = old.or_error(ErrorKind::InvalidInput, || {
        format!("volume `{name}` is not encrypted; export it, and import the image with --encrypt")
    })?;
    if old != key {
        link.report(VolumeEvent::Rekeyed { volume: name.clone(), key: key.to_string() });
    }
    Ok(old)
}

/// Fails unless cipher text under `source`, or plain text without one, can be written into the file as it is. Returns the
/// file's header.
pub fn check_same_key(link: &mut Link, ino: InodeId, source: Option<&Header>) -> Result<Option<Header>> {
    let own = header(link, ino)?;
    compare_keys(own.as_ref(), source).map(|()| own)
}

fn compare_keys(own: Option<&Header>, source: Option<&Header>) -> Result<()> {
    let difference = match (own, source) {
        (Some(_), None) => "is encrypted, but the stream is not",
        (None, Some(_)) => "is not encrypted, but the stream is",
        _ => "is encrypted with another volume's key than the stream",
    };
    let is_same = own.map(|own| own.id) == source.map(|source| source.id);
    ensure_as!(InvalidInput, is_same, "it {difference}; send a full stream to a new volume");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, wrapped_key};

    #[test]
    fn a_stream_needs_the_same_volume_key_however_that_is_wrapped() {
        let own = wrapped_key("default", 1);
        let other = wrapped_key("default", 1);
        let mut rekeyed = wrapped_key("next", 2);
        rekeyed.id = own.id;
        compare_keys(None, None).unwrap();
        compare_keys(Some(&own), Some(&rekeyed)).unwrap();
        for (own, source, text) in [
            (Some(&own), None, "it is encrypted, but the stream is not"),
            (None, Some(&own), "it is not encrypted, but the stream is"),
            (Some(&own), Some(&other), "another volume's key"),
        ] {
            assert_refused(compare_keys(own, source), ErrorKind::InvalidInput, text);
        }
    }
}
