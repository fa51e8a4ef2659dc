//! Stores the dashboard's users and certificates: as records in the cluster, and as files on this host.

use crate::web_tokens::PasswordId;
use crate::{Cluster, web_files};
use anyhow::{Context, Result, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use session::bail_as;
use session::link::Link;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;
use trust::Role;
use types::InodeId;
use volume_admin::volumes::{self, CHANGE_LOCK};
use wire::names::{MetaError, MetaOp, MetaOutcome, XattrMode};
use wire::volume::{WEB_FILE_PREFIX, WEB_XATTR_PREFIX};

const VERSION: u32 = 1;
/// Below this feature level, a leader may show the records to client-only keys.
const LEVEL: u16 = 16;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    content: T,
}

fn encode(content: &impl Serialize) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Versioned { version: VERSION, content })?)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let stored = serde_json::from_slice::<Versioned<T>>(bytes).ok()?;
    (stored.version == VERSION).then_some(stored.content)
}

/// JSON in an extended attribute that only server keys can read.
pub(crate) trait Record: Serialize + DeserializeOwned {
    /// The end of the names of its file and its attribute.
    const NAME: &str;
    /// For messages.
    const TITLE: &str;

    fn file_name() -> String {
        format!("{WEB_FILE_PREFIX}{}", Self::NAME)
    }
}

fn xattr<R: Record>() -> String {
    format!("{WEB_XATTR_PREFIX}{}", R::NAME)
}

fn read<R: Record>(link: &mut Link, ino: InodeId) -> Result<Option<R>> {
    match link.meta(MetaOp::Getxattr { ino, name: xattr::<R>().into() })? {
        Ok(MetaOutcome::Body(json)) => match decode(&json) {
            None => bail_as!(Unsupported, "cannot read {}; use the release that wrote it", R::TITLE),
            record => Ok(record),
        },
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::NoAttr) => Ok(None),
        Err(e) => Err(e).with_context(|| format!("cannot read {}", R::TITLE)),
    }
}

/// `change` gets the stored record. It returns the record to store, if that differs, and a result. It may be called twice.
pub(crate) fn update<R: Record, T>(
    cluster: &Cluster,
    change: impl Fn(Option<R>) -> Result<(Option<R>, T)>,
) -> crate::Result<T> {
    cluster.require_server_key()?;
    cluster.clone().with_timeout(3 * TIMEOUT).with_link_within(TIMEOUT, |link| {
        let existing = web_files::find(link, &R::file_name())?;
        if let (None, result) = change(existing.map_or(Ok(None), |ino| read(link, ino))?)? {
            return Ok(result);
        }
        volumes::require_level(link, LEVEL, R::TITLE)?;
        let ino = existing.map_or_else(|| web_files::create(link, &R::file_name()), Ok)?;
        if let Err(holders) = volumes::lock(link, ino, CHANGE_LOCK, TIMEOUT)? {
            bail_as!(Busy, "{} is being changed by {}; try again later", R::TITLE, holders.join(", "));
        }
        let (changed, result) = change(read(link, ino)?)?;
        if let Some(record) = changed {
            let (name, value) = (xattr::<R>().into(), encode(&record)?);
            link.meta(MetaOp::Setxattr { ino, name, value, mode: XattrMode::Either })??;
        }
        Ok(result)
    })
}

/// This host's configuration directory for a cluster, and what its key says.
pub(crate) struct HostFiles {
    pub dir: PathBuf,
    pub password: Option<PasswordId>,
    pub can_read_cluster: bool,
}

impl HostFiles {
    pub fn open(cluster: &str) -> Result<HostFiles> {
        let dir = session::cluster::config_dirs().into_iter().next();
        let dir = dir.context("no configuration directory; set HOME or XDG_CONFIG_HOME")?;
        let key = session::keys::find(cluster)?;
        Ok(HostFiles {
            dir: dir.join("clusters").join(cluster),
            can_read_cluster: key.as_ref().is_none_or(|key| key.facts.role == Role::Server),
            password: key.map(|key| PasswordId {
                cluster: format!("{:032x}", key.facts.cluster.0),
                authority: data_encoding::HEXLOWER.encode(&trust::digest(&key.authority)),
                trust_version: key.facts.number,
            }),
        })
    }

    pub fn read_bytes(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match fs::read(self.dir.join(name)) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).with_context(|| self.failure("read", name)),
        }
    }

    pub fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let corrupt = || format!("`{}` is corrupt or from a newer release; remove it", self.dir.join(name).display());
        self.read_bytes(name)?.map(|bytes| decode(&bytes).with_context(corrupt)).transpose()
    }

    pub fn write_bytes(&self, name: &str, bytes: &[u8]) -> Result<()> {
        fs::create_dir_all(&self.dir)
            .and_then(|()| session::service_user::replace_file(&self.dir.join(name), bytes, 0o600))
            .with_context(|| self.failure("write", name))
    }

    pub fn write(&self, name: &str, content: &impl Serialize) -> Result<()> {
        self.write_bytes(name, &encode(content)?)
    }

    pub fn remove(&self, name: &str) -> Result<()> {
        match fs::remove_file(self.dir.join(name)) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| self.failure("remove", name)),
        }
    }

    pub fn lock(&self) -> Result<File> {
        let directory = fs::create_dir_all(&self.dir).and_then(|()| File::open(&self.dir));
        directory.and_then(|directory| directory.lock().map(|()| directory)).with_context(|| self.failure("lock", ""))
    }

    fn failure(&self, verb: &str, name: &str) -> String {
        format!("failed to {verb} `{}`; run as root or as its owner", self.dir.join(name).display())
    }
}
