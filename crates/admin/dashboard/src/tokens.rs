//! API tokens. Only their hashes are stored; see `docs/internals/formats/dashboard.md`.

use anyhow::{Context, Result, bail, ensure};
use data_encoding::HEXLOWER;
use manage::access::Scope;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const VERSION: u32 = 1;
const FILE: &str = "web-tokens.json";
/// Lets people and secret scanners recognise a token.
const PREFIX: &str = "pst_";
const NAME_MAX: usize = 64;

#[derive(Clone, Serialize, Deserialize)]
pub struct Token {
    pub name: String,
    /// Seconds since the Unix epoch.
    pub created: u64,
    pub(crate) sha256: String,
    /// `None` allows everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    tokens: Vec<Token>,
    /// An earlier release would take these for tokens without a scope if they were among the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    scoped_tokens: Vec<Token>,
}

/// The tokens of one cluster on this host. The file is read for every request, so a revocation applies at once.
pub struct TokenFile {
    dir: PathBuf,
}

impl TokenFile {
    /// `dir` is the cluster's configuration directory.
    pub fn new(dir: &Path) -> TokenFile {
        TokenFile { dir: dir.into() }
    }

    pub fn list(&self) -> Result<Vec<Token>> {
        let path = self.dir.join(FILE);
        let bytes = match fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            read => read.with_context(|| format!("failed to read `{}`; run as its owner", path.display()))?,
        };
        match serde_json::from_slice(&bytes) {
            Ok(Stored { version: VERSION, tokens, scoped_tokens })
                if scoped_tokens.iter().all(|t| t.scope.is_some()) =>
            {
                Ok([tokens, scoped_tokens].concat())
            }
            _ => bail!("`{}` is corrupt or from a newer release; removing it revokes all tokens", path.display()),
        }
    }

    /// Returns the secret, which cannot be recovered later.
    pub fn create(&self, name: &str, scope: Option<Scope>) -> Result<String> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"._-@".contains(&b);
        ensure!(
            (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(is_allowed),
            "invalid token name `{name}`: use 1 to {NAME_MAX} characters from a-z, A-Z, 0-9, `.`, `_`, `-` and `@`"
        );
        scope.iter().try_for_each(Scope::check)?;
        let secret = new_secret()?;
        self.update(|tokens| {
            ensure!(
                tokens.iter().all(|t| t.name != name),
                "token `{name}` already exists; revoke it, or choose another name"
            );
            tokens.push(Token { name: name.into(), created: crate::unix_seconds(), sha256: hash(&secret), scope });
            Ok(secret)
        })
    }

    /// Returns whether the token existed.
    pub fn revoke(&self, name: &str) -> Result<bool> {
        self.update(|tokens| Ok(tokens.extract_if(.., |token| token.name == name).count() > 0))
    }

    fn update<T>(&self, change: impl FnOnce(&mut Vec<Token>) -> Result<T>) -> Result<T> {
        let failed =
            || format!("failed to write `{}`; run as the user that runs `pstorage web`", self.dir.join(FILE).display());
        let directory = fs::create_dir_all(&self.dir).and_then(|()| File::open(&self.dir)).with_context(failed)?;
        // Otherwise a concurrent `create` could undo a revocation.
        directory.lock().with_context(failed)?;
        let mut tokens = self.list()?;
        let result = change(&mut tokens)?;
        let (tokens, scoped_tokens) = tokens.into_iter().partition(|token| token.scope.is_none());
        let text = serde_json::to_string_pretty(&Stored { version: VERSION, tokens, scoped_tokens })? + "\n";
        connect::service_user::replace_file(&self.dir.join(FILE), text.as_bytes(), 0o600).with_context(failed)?;
        Ok(result)
    }
}

pub(crate) fn new_secret() -> Result<String> {
    Ok(format!("{PREFIX}{:032x}{:032x}", host::random::nonzero_u128()?, host::random::nonzero_u128()?))
}

/// Secrets are random, so a fast hash is enough, and the timing of a comparison of hashes reveals nothing useful.
pub(crate) fn hash(secret: &str) -> String {
    HEXLOWER.encode(&trust::digest(secret.as_bytes()))
}
