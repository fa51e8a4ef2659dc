//! The targets that this host knows. Each is a private file in the configuration directory, so that its secrets are neither in the
//! cluster's metadata nor lost with it.

use crate::error::classify;
use crate::location::Location;
use crate::progress::Retries;
use anyhow::{Context, Result, anyhow};
use backup_repository::{Options, Repository};
use backup_target::{Addressing, Directory, S3, S3Config, Secret};
use serde::{Deserialize, Serialize};
use session::cluster::config_dirs;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

const VERSION: u32 = 1;

/// The content of a target's file.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    /// In restic's notation.
    location: String,
    host_style: bool,
    password: String,
    /// The environment variables that were used when the target was added.
    variables: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
pub struct TargetSummary {
    pub name: String,
    /// In restic's notation.
    pub location: String,
}

pub struct NewTarget<'a> {
    pub name: &'a str,
    pub location: &'a str,
    /// The bucket is addressed as part of the host name.
    pub is_host_style: bool,
    /// Is told whether the repository will be created.
    pub password: &'a dyn Fn(bool) -> Result<Secret>,
}

/// An open target.
pub struct Target {
    pub(crate) name: String,
    pub(crate) objects: Arc<dyn backup_target::Target>,
    pub(crate) repository: Repository,
    pub(crate) observer: Arc<dyn Observer>,
}

impl Target {
    /// Without a name, this host must have exactly one target.
    pub fn open(name: Option<&str>, observer: Arc<dyn Observer>) -> Result<Target> {
        let name = match (name, &names()?[..]) {
            (Some(name), _) => name.to_owned(),
            (None, [only]) => only.clone(),
            (None, []) => {
                bail_as!(NotFound, "this host has no backup target; add one with `pstorage backup target add`")
            }
            (None, all) => bail_as!(InvalidInput, "choose a backup target with --target: {}", all.join(", ")),
        };
        let stored = get(&name)?;
        let objects = stored.connect(observer.clone())?;
        let repository = Repository::open(objects.clone(), &Secret::new(stored.password), options()).map_err(classify);
        let repository = repository.with_context(|| format!("cannot open backup target `{name}`"))?;
        Ok(Target { name, objects, repository, observer })
    }

    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Opens or creates the repository, and then stores the target with the `AWS_*` and proxy variables of this process. For an
/// existing target, that replaces the credentials. Also returns whether the repository is new.
pub fn add_target(new: &NewTarget, observer: Arc<dyn Observer>) -> Result<(TargetSummary, bool)> {
    let (name, mut stored) = (new.name, Stored::from_environment(new)?);
    if let Some(old) = find(name)?.filter(|old| old.location != stored.location) {
        bail_as!(Exists, "backup target `{name}` is already {}; remove it first, or choose another name", old.location);
    }
    let objects = stored.connect(observer)?;
    let is_new = objects.list("keys").map_err(classify)?.is_empty();
    let password = (new.password)(is_new)?;
    let open = if is_new { Repository::init } else { Repository::open };
    open(objects, &password, options()).map_err(classify)?;
    stored.password = password.expose().into();
    stored.save(name).with_context(|| format!("cannot store the target in `{}`", directory().display()))?;
    Ok((TargetSummary { name: name.into(), location: stored.location }, is_new))
}

pub fn list_targets() -> Result<Vec<TargetSummary>> {
    names()?.into_iter().map(|name| Ok(TargetSummary { location: get(&name)?.location, name })).collect()
}

/// Deletes only this host's record of the target, even if that is damaged.
pub fn remove_target(name: &str) -> Result<()> {
    match fs::remove_file(path(name)?) {
        Err(e) if e.kind() == ErrorKind::NotFound => Err(not_found(name)),
        result => result.with_context(|| format!("cannot remove backup target `{name}`")),
    }
}

impl Stored {
    fn from_environment(new: &NewTarget) -> Result<Stored> {
        let variables = RefCell::new(BTreeMap::new());
        let (location, host_style) = match Location::parse(new.location)? {
            Location::Directory(path) => {
                (path.to_str().context("the directory's path is not UTF-8")?.to_owned(), false)
            }
            Location::S3 { endpoint, bucket, prefix } => {
                let record = |name: &str, value: &str| _ = variables.borrow_mut().insert(name.into(), value.into());
                let lookup = |name: &str| std::env::var(name).ok().inspect(|value| record(name, value));
                let config = S3Config::from_variables(endpoint.as_deref(), &bucket, &lookup).map_err(classify)?;
                // Later commands run in other directories.
                if let Some(file) = &config.ca_file {
                    record("AWS_CA_BUNDLE", &std::path::absolute(file)?.to_string_lossy());
                }
                let location = format!("s3:{}/{bucket}/{prefix}", config.endpoint.trim_end_matches('/'));
                (location.trim_end_matches('/').to_owned(), new.is_host_style || config.addressing == Addressing::Host)
            }
        };
        Ok(Stored {
            version: VERSION,
            location,
            host_style,
            password: String::new(),
            variables: variables.into_inner(),
        })
    }

    fn connect(&self, observer: Arc<dyn Observer>) -> Result<Arc<dyn backup_target::Target>> {
        match Location::parse(&self.location)? {
            Location::Directory(path) => Ok(Arc::new(Directory::new(path))),
            Location::S3 { endpoint, bucket, prefix } => {
                let lookup = |name: &str| self.variables.get(name).cloned();
                let config = S3Config::from_variables(endpoint.as_deref(), &bucket, &lookup).map_err(classify)?;
                let addressing = if self.host_style { Addressing::Host } else { Addressing::Path };
                let bucket = S3::new(S3Config { prefix, addressing, ..config }).map_err(classify)?;
                Ok(Arc::new(bucket.with_observer(Retries::new(observer))))
            }
        }
    }

    fn save(&self, name: &str) -> Result<()> {
        fs::create_dir_all(&config_dirs()[0])?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory())?;
        // It has mode 0600, and a name that no target can have.
        let mut file = tempfile::NamedTempFile::with_prefix_in(".", directory())?;
        writeln!(file, "{}", serde_json::to_string_pretty(self)?)?;
        file.as_file().sync_all()?;
        file.persist(path(name)?)?;
        Ok(File::open(directory())?.sync_all()?)
    }
}

fn directory() -> PathBuf {
    config_dirs()[0].join("backup-targets")
}

fn path(name: &str) -> Result<PathBuf> {
    ensure_as!(
        InvalidInput,
        volume::check_name(name).is_ok(),
        "invalid target name: use a-z, A-Z, 0-9, `.`, `_` and `-`, starting with a letter or a digit"
    );
    Ok(directory().join(name))
}

fn names() -> Result<Vec<String>> {
    let entries = match fs::read_dir(directory()) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read `{}`", directory().display()))?,
    };
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names = Vec::from_iter(names.filter(|name| path(name).is_ok()));
    names.sort();
    Ok(names)
}

fn find(name: &str) -> Result<Option<Stored>> {
    let path = path(name)?;
    let Some(text) = input::config::read(&path).map_err(|why| anyhow!("cannot read `{}`: {why}", path.display()))?
    else {
        return Ok(None);
    };
    // The parser's message could quote a secret.
    let stored: Stored = serde_json::from_str(&text).map_err(|e| {
        anyhow!(
            "`{}` is invalid at line {}; correct it, or remove the target and add it again",
            path.display(),
            e.line()
        )
    })?;
    ensure_as!(Unsupported, stored.version == VERSION, "`{}` needs a newer release of pstorage", path.display());
    Ok(Some(stored))
}

fn get(name: &str) -> Result<Stored> {
    find(name)?.ok_or_else(|| not_found(name))
}

fn not_found(name: &str) -> anyhow::Error {
    session::error_as!(
        NotFound,
        "this host has no backup target `{name}`; `pstorage backup target list` shows its targets"
    )
}

fn options() -> Options {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let of_user = || variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let base = input::config::config_dir_override()
        .unwrap_or_else(|| of_user().unwrap_or("/var/cache".into()).join("pstorage"));
    Options { cache_dir: Some(base.join("backup-cache")), ..Options::new(&session::host_name()) }
}
