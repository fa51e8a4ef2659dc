//! Stores the dashboard's users and certificates: as records in the cluster, and as files on this host.

use crate::tokens::PasswordId;
use anyhow::{Context, Result};
use manage::Cluster;
use serde::Serialize;
use serde::de::DeserializeOwned;
use session::records::{Envelope, Record};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;
use trust::Role;

/// The records and this host's files have the same form.
pub(crate) const ENVELOPE: Envelope = Envelope::Beside(VERSION);
const VERSION: u32 = 1;
/// Below this feature level, a leader may show the records to client-only keys.
pub(crate) const LEVEL: u16 = 16;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs [`Record::update`] in a session of its own.
pub(crate) fn update<R: Record, T>(
    cluster: &Cluster,
    file: &str,
    change: impl Fn(Option<R::Value>) -> Result<(Option<R::Value>, T)>,
) -> manage::Result<T> {
    cluster.require_server_key()?;
    cluster.clone().with_timeout(3 * TIMEOUT).with_link_within(TIMEOUT, |link| R::update(link, file, change))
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
        self.read_bytes(name)?.map(|bytes| ENVELOPE.decode(&bytes).with_context(corrupt)).transpose()
    }

    pub fn write_bytes(&self, name: &str, bytes: &[u8]) -> Result<()> {
        fs::create_dir_all(&self.dir)
            .and_then(|()| session::service_user::replace_file(&self.dir.join(name), bytes, 0o600))
            .with_context(|| self.failure("write", name))
    }

    pub fn write(&self, name: &str, content: &impl Serialize) -> Result<()> {
        self.write_bytes(name, &ENVELOPE.encode(content)?)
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
