//! Creates a repository's master key, and unlocks it with a password.

use super::objects::{Kind, Objects};
use super::store::Store;
use crate::format::config::{Config, REPOSITORY_VERSION};
use crate::format::crypto::Key;
use crate::format::key_file::KeyFile;
use crate::format::{envelope, json};
use crate::options::require;
use crate::{Corruption, Error, Id, Options, Result};
use backup_target::{ErrorKind, Secret};

const CONFIG: &str = "config";
const MAX_CONFIG_BYTES: usize = 64 << 10;

/// Keys alone are the remnant of an interrupted initialisation, because nothing has been encrypted with them.
pub fn exists(objects: &Objects) -> Result<bool> {
    let has = |kind| objects.list(kind).map(|listed| !listed.is_empty());
    Ok(read_config(objects)?.is_some() || has(Kind::Snapshot)? || has(Kind::Index)? || has(Kind::Pack)?)
}

pub fn init(objects: Objects, password: &Secret, options: Options) -> Result<Store> {
    options.check()?;
    if exists(&objects)? {
        return Err(Error::AlreadyInitialised);
    }
    // An existing key is adopted rather than deleted, because its process may still be running.
    let adopted = find_key(&objects, password)?;
    let (config, is_new) = (Config::generate(), adopted.is_none());
    let mut store = Store::new(config.id, objects, adopted.unwrap_or_else(Key::generate), options);
    let own_key_file = is_new.then(|| add(&store, password)).transpose()?;
    // The configuration is not compressed, because it tells a reader whether the repository has compression.
    if let Err(error) = store.objects.target.create(CONFIG, &store.key.seal(&json::encode(&config)))
        && !matches!(error.kind, ErrorKind::AlreadyExists)
    {
        return Err(error.into());
    }
    // Another process may have been faster, with the same master key or with another one.
    let stored = read_config(&store.objects)?.ok_or_else(|| Error::UploadRefused(CONFIG.into()))?;
    if let Ok(config) = decode_config(&store.key, &stored) {
        store.id = config.id;
        return Ok(store);
    }
    // restic would fail if it tried this unrelated key first.
    own_key_file.map_or(Ok(()), |id| store.objects.delete(Kind::Key, id)).and(Err(Error::AlreadyInitialised))
}

fn find_key(objects: &Objects, password: &Secret) -> Result<Option<Key>> {
    for id in objects.list(Kind::Key)?.into_keys() {
        match open_key_file(objects, id, password) {
            Err(Error::WrongPassword | Error::Damaged { .. }) => {}
            result => return result.map(Some),
        }
    }
    Ok(None)
}

pub fn open(objects: Objects, password: &Secret, options: Options) -> Result<Store> {
    options.check()?;
    let key_files = objects.list(Kind::Key)?;
    let sealed = match (read_config(&objects)?, key_files.is_empty()) {
        (None, true) => return Err(Error::NotInitialised),
        (None, false) if !exists(&objects)? => return Err(Error::NotInitialised),
        (None, false) => return Err(Corruption::Missing.at(CONFIG)),
        (Some(_), true) => return Err(Corruption::Missing.at(Kind::Key.directory())),
        (Some(sealed), false) => sealed,
    };
    let mut failure = Error::WrongPassword;
    for id in key_files.into_keys() {
        match unlock(&objects, id, password, &sealed) {
            Ok((key, Config { version: REPOSITORY_VERSION, id, .. })) => {
                return Ok(Store::new(id, objects, key, options));
            }
            Ok((_, config)) => return Err(Error::UnsupportedVersion(config.version)),
            Err(Error::WrongPassword) => {}
            Err(error) if error.is_damage() => failure = error,
            Err(error) => return Err(error),
        }
    }
    Err(failure)
}

pub fn add(store: &Store, password: &Secret) -> Result<Id> {
    require(!password.expose().is_empty(), "the password must not be empty")?;
    let file = KeyFile::new(&store.key, password, store.options.key_cost, &store.options.hostname, store.now());
    store.objects.create(Kind::Key, &json::encode(&file))
}

/// Checks the objects that the next [`open`] needs, which an open repository would otherwise never read again.
pub fn verify(store: &Store) -> Result<()> {
    decode_config(&store.key, &read_config(&store.objects)?.ok_or(Corruption::Missing.at(CONFIG))?)?;
    let key_files = store.objects.list(Kind::Key)?;
    if key_files.is_empty() {
        return Err(Corruption::Missing.at(Kind::Key.directory()));
    }
    key_files.into_keys().try_for_each(|id| store.objects.read(Kind::Key, id).map(drop))
}

fn unlock(objects: &Objects, id: Id, password: &Secret, sealed_config: &[u8]) -> Result<(Key, Config)> {
    let key = open_key_file(objects, id, password)?;
    decode_config(&key, sealed_config).map(|config| (key, config))
}

fn open_key_file(objects: &Objects, id: Id, password: &Secret) -> Result<Key> {
    json::decode(&objects.read(Kind::Key, id)?)
        .and_then(|file: KeyFile| file.open(password))
        .map_err(|cause| cause.at(Kind::Key.name(id)))?
        .ok_or(Error::WrongPassword)
}

fn decode_config(key: &Key, sealed: &[u8]) -> Result<Config> {
    envelope::open_document(key, sealed).and_then(|json| json::decode(&json)).map_err(|cause| cause.at(CONFIG))
}

fn read_config(objects: &Objects) -> Result<Option<Vec<u8>>> {
    match objects.target.read(CONFIG, MAX_CONFIG_BYTES) {
        Err(error) if matches!(error.kind, ErrorKind::NotFound) => Ok(None),
        result => Ok(Some(result?)),
    }
}
