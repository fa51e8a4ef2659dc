//! Stores the configuration of iSCSI targets in the cluster; see `docs/internals/formats/volumes.md`.

use crate::link::{Link, OpResult};
use anyhow::{Context, Result, anyhow, bail};
use client::{ClientAnswer, ClientError, ClientOp};
use connect::volumes::{self, CHANGE_LOCK, CHANGE_TIMEOUT, RELEASE_TIMEOUT, WHOLE_FILE};
use iscsi::config::Target;
use std::ops::Range;
use types::InodeId;
use wire::LeaseKind;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, XATTR_VALUE_MAX, XattrMode};
use wire::volume::{ATTACHED_BYTE, VolumeEvent};

pub const DIRECTORY: &str = ".iscsi";
const XATTR: &str = "trusted.pstorage.target";
/// The target's gateway holds an exclusive lock on this range.
pub const GATEWAY_LOCK: Range<u64> = ATTACHED_BYTE..ATTACHED_BYTE + 1;

pub struct StoredTarget {
    pub ino: InodeId,
    pub config: Target,
}

pub fn read_operation(ino: InodeId) -> ClientOp {
    ClientOp::Meta { op: MetaOp::Getxattr { ino, name: XATTR.into() }, want: LeaseKind::None }
}

/// Decodes the result of [`read_operation`]. `None` means that the target has been deleted.
pub fn decode(name: &str, result: OpResult) -> Result<Option<Target>> {
    let unreadable = |why: &dyn std::fmt::Display| {
        anyhow!(
            "cannot read the configuration of iSCSI target `{name}`: {why}; use the release that wrote it, or delete the target"
        )
    };
    match result {
        // The parser's message could quote a secret.
        Ok(ClientAnswer::Meta(MetaOutcome::Body(json))) => {
            serde_json::from_slice(&json).map(Some).map_err(|_| unreadable(&"it is damaged or has a newer format"))
        }
        Err(ClientError::Meta(MetaError::NotFound)) => Ok(None),
        Err(e) => Err(unreadable(&e)),
        Ok(_) => Err(unreadable(&"unexpected reply")),
    }
}

fn not_found(name: &str) -> anyhow::Error {
    anyhow!("iSCSI target `{name}` does not exist; `pstorage iscsi list` shows the existing ones")
}

/// Returns the name and file of every target.
fn files(link: &mut Link) -> Result<Vec<(String, InodeId)>> {
    let (mut all, mut after) = (Vec::new(), Vec::new());
    let Some(ino) = volumes::directory(link, DIRECTORY)? else { return Ok(all) };
    loop {
        let MetaOutcome::Names { entries, end } = link.meta(MetaOp::Readdir { ino, after, limit: 1024 })?? else {
            bail!("unexpected reply from the cluster: expected a listing");
        };
        after = entries.last().map(|entry| entry.name.clone()).unwrap_or_default();
        let files = entries.iter().filter(|entry| entry.attr.kind == FileKind::File && !entry.bare);
        all.extend(files.map(|entry| (String::from_utf8_lossy(&entry.name).into_owned(), entry.attr.ino)));
        if end {
            return Ok(all);
        }
    }
}

/// Returns all targets. One that cannot be read is reported and skipped.
pub fn all(link: &mut Link) -> Result<Vec<StoredTarget>> {
    let mut all = Vec::new();
    for (name, ino) in files(link)? {
        match decode(&name, link.run(read_operation(ino))?) {
            Ok(config) => all.extend(config.map(|config| StoredTarget { ino, config })),
            Err(e) => eprintln!("pstorage: {e}"),
        }
    }
    Ok(all)
}

/// Finds a target by its name or its IQN, and returns its name and file.
fn find(link: &mut Link, name: &str) -> Result<(String, InodeId)> {
    let parent = volumes::directory(link, DIRECTORY)?.ok_or_else(|| not_found(name))?;
    if let Some((_, file)) = volumes::lookup(link, parent, name)? {
        return Ok((file.name, file.ino));
    }
    let target = all(link)?.into_iter().find(|target| target.config.iqn().eq_ignore_ascii_case(name));
    target.map(|target| (target.config.name().to_owned(), target.ino)).ok_or_else(|| not_found(name))
}

fn read(link: &mut Link, name: &str, ino: InodeId) -> Result<StoredTarget> {
    let config = decode(name, link.run(read_operation(ino))?)?.ok_or_else(|| not_found(name))?;
    Ok(StoredTarget { ino, config })
}

pub fn get(link: &mut Link, name: &str) -> Result<StoredTarget> {
    let (name, ino) = find(link, name)?;
    read(link, &name, ino)
}

fn write(link: &mut Link, ino: InodeId, config: &Target) -> Result<()> {
    let value = serde_json::to_vec(config)?;
    anyhow::ensure!(value.len() <= XATTR_VALUE_MAX, "the configuration would exceed 64 KiB; use another target");
    let written = link.meta(MetaOp::Setxattr { ino, name: XATTR.into(), value, mode: XattrMode::Either })?;
    written.map(drop).with_context(|| format!("cannot store iSCSI target `{}`", config.name()))
}

pub fn create(link: &mut Link, config: &Target) -> Result<()> {
    let shares_iqn = |other: &&StoredTarget| other.config.iqn() == config.iqn() && other.config.name() != config.name();
    if let Some(other) = all(link)?.iter().find(shares_iqn) {
        bail!("iSCSI target `{}` already has the IQN {}; choose another with --iqn", other.config.name(), config.iqn());
    }
    let (parent, name) = (volumes::create_directory(link, DIRECTORY)?, config.name());
    let ino = volumes::create_unnamed(link, parent, name)?.ino;
    write(link, ino, config)?;
    match link.meta(MetaOp::Link { ino, parent, name: name.into() })? {
        Ok(_) => link.report(VolumeEvent::TargetCreated { target: name.into() }),
        Err(MetaError::Exists) => bail!("iSCSI target `{name}` already exists; choose another name"),
        Err(e) => return Err(e.into()),
    }
    Ok(())
}

/// Changes a target while other commands wait, and returns the result. `command` is recorded in the event.
pub fn update(
    link: &mut Link,
    name: &str,
    command: &str,
    change: impl FnOnce(&mut Link, &mut Target) -> Result<()>,
) -> Result<StoredTarget> {
    let (name, ino) = find(link, name)?;
    if volumes::lock(link, ino, CHANGE_LOCK, CHANGE_TIMEOUT)?.is_err() {
        bail!("another command is changing iSCSI target `{name}`; try again later");
    }
    let mut target = read(link, &name, ino)?;
    change(link, &mut target.config)?;
    write(link, ino, &target.config)?;
    link.report(VolumeEvent::TargetChanged { target: name, command: command.into() });
    Ok(target)
}

/// Deletes a target unless it has a gateway, and returns its name.
pub fn delete(link: &mut Link, name: &str) -> Result<String> {
    let (name, ino) = find(link, name)?;
    if let Err(holders) = volumes::lock(link, ino, WHOLE_FILE, RELEASE_TIMEOUT)? {
        bail!("cannot delete iSCSI target `{name}`: it is served by {}; stop that gateway first", holders.join(", "));
    }
    let parent = volumes::create_directory(link, DIRECTORY)?;
    link.meta(MetaOp::Unlink { parent, name: name.clone().into(), keep: false })??;
    link.report(VolumeEvent::TargetDeleted { target: name.clone() });
    Ok(name)
}
