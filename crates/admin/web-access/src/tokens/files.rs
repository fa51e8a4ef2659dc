//! This host's copy of the list of web tokens, and the file in which release 0.3 kept the host's tokens.

use super::list::{Origin, PasswordId, TokenList, VERSION, WebToken};
use crate::records::HostFiles;
use anyhow::{Context, Result, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

/// In a cluster's configuration directory.
const COPY_FILE: &str = "web-token-list.json";
/// The dashboard's service cannot write it. Its valid tokens stay there for a rollback.
const OLD_FILE: &str = "web-tokens.json";
const OLD_VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct OldFile {
    version: u32,
    tokens: Vec<WebToken>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    scoped_tokens: Vec<WebToken>,
}

pub(super) struct Files {
    dir: PathBuf,
    /// According to this host's key.
    pub password: Option<PasswordId>,
    pub can_read_cluster: bool,
}

impl Files {
    pub fn open(cluster: &str) -> Result<Files> {
        let HostFiles { dir, password, can_read_cluster } = HostFiles::open(cluster)?;
        Ok(Files { dir, password, can_read_cluster })
    }

    /// Returns the copy, with the tokens of the old file and without those of an earlier password.
    pub fn read(&self) -> Result<TokenList> {
        self.complete(self.read_copy()?)
    }

    /// Changes the copy, and returns it.
    pub fn update<T>(&self, change: impl FnOnce(&mut TokenList) -> Result<T>) -> Result<(TokenList, T)> {
        let _lock = self.lock()?;
        let stored = self.read_copy()?;
        let mut copy = self.complete(stored.clone())?;
        let result = change(&mut copy)?;
        copy.changes.clear();
        if stored.as_ref() != Some(&copy) {
            self.write(COPY_FILE, &copy)?;
        }
        Ok((copy, result))
    }

    /// Refreshes the copy from the cluster's list, and returns it.
    pub fn store(&self, cluster: &TokenList) -> Result<TokenList> {
        let refresh = |copy: &mut TokenList| {
            copy.refresh(cluster);
            Ok(())
        };
        Ok(self.update(refresh)?.0)
    }

    /// Deletes the other tokens from the old file.
    pub fn retain_old(&self, is_kept: impl Fn(&WebToken) -> bool) -> Result<()> {
        if self.read_old()?.iter().all(&is_kept) {
            return Ok(());
        }
        let _lock = self.lock()?;
        let (tokens, scoped_tokens) = self.read_old()?.into_iter().filter(is_kept).partition(|t| t.scope.is_none());
        self.write(OLD_FILE, &OldFile { version: OLD_VERSION, tokens, scoped_tokens })
    }

    fn complete(&self, stored: Option<TokenList>) -> Result<TokenList> {
        let mut copy = stored.unwrap_or_else(|| TokenList::new(self.password.as_ref()));
        copy.follow_password(self.password.as_ref());
        copy.changes.clear();
        // Without a server key, this host would never learn that a copied token was revoked.
        copy.tokens.retain(|token| token.is_local || self.can_read_cluster);
        let old = self.read_old()?.into_iter();
        copy.add_local(old.map(|token| WebToken { origin: Origin::OldFile, host: session::host_name(), ..token }));
        Ok(copy)
    }

    fn read_copy(&self) -> Result<Option<TokenList>> {
        self.read_file(COPY_FILE, |copy: &TokenList| copy.version == VERSION)
    }

    fn read_old(&self) -> Result<Vec<WebToken>> {
        let is_valid =
            |old: &OldFile| old.version == OLD_VERSION && old.scoped_tokens.iter().all(|t| t.scope.is_some());
        Ok(self.read_file(OLD_FILE, is_valid)?.map(|old| [old.tokens, old.scoped_tokens].concat()).unwrap_or_default())
    }

    fn read_file<T: DeserializeOwned>(&self, name: &str, is_valid: impl Fn(&T) -> bool) -> Result<Option<T>> {
        let path = self.dir.join(name);
        let bytes = match fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("failed to read `{}`; run as its owner", path.display()))?,
        };
        match serde_json::from_slice(&bytes) {
            Ok(content) if is_valid(&content) => Ok(Some(content)),
            _ => bail!(
                "`{}` is corrupt or from a newer release; removing it ends only the tokens that the cluster does not have",
                path.display()
            ),
        }
    }

    /// Without the lock, one process could undo the revocation of another.
    fn lock(&self) -> Result<File> {
        let directory = fs::create_dir_all(&self.dir).and_then(|()| File::open(&self.dir));
        directory.and_then(|directory| directory.lock().map(|()| directory)).with_context(|| self.failure(COPY_FILE))
    }

    fn write(&self, name: &str, content: &impl Serialize) -> Result<()> {
        let text = serde_json::to_string_pretty(content)? + "\n";
        session::service_user::replace_file(&self.dir.join(name), text.as_bytes(), 0o600)
            .with_context(|| self.failure(name))
    }

    fn failure(&self, name: &str) -> String {
        format!("failed to write `{}`; run as the user that runs `pstorage web`", self.dir.join(name).display())
    }
}
