//! The targets that the cluster stores. The leader shows them only to hosts with a server key.

use super::record::Record;
use crate::catalog::seconds;
use anyhow::Result;
use jiff::Timestamp;
use session::files;
use session::link::Link;
use session::observer::Observer;
use session::records::{self, Record as _};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use wire::attributes::{self, Attribute};
use wire::volume::VolumeEvent;
use wire::volume::backups::{BACKUP_LEVEL, BACKUP_TARGETS_DIRECTORY, BackupEvent};

const REMOVED_MAX: usize = 64;

/// The last revisions of the targets that a user has removed. A target that is merely missing was lost with the metadata.
pub type Removed = BTreeMap<String, u64>;

struct TargetRecord;

impl records::Record for TargetRecord {
    type Value = Record;
    const DIRECTORY: &str = BACKUP_TARGETS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::BACKUP_TARGET;
    /// A leader of an earlier release would show the secrets to every client.
    const LEVEL: Option<u16> = Some(BACKUP_LEVEL);

    fn title(name: &str) -> String {
        format!("the cluster's backup target `{name}`")
    }

    fn decode(name: &str, stored: &[u8]) -> Result<Record> {
        Record::decode(stored, &Self::title(name))
    }
}

/// It is on the directory itself. Without it, hosts only keep their copies of removed targets.
struct RemovedRecord;

impl records::Record for RemovedRecord {
    type Value = Removed;
    const DIRECTORY: &str = BACKUP_TARGETS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::REMOVED_BACKUP_TARGETS;

    fn title(_: &str) -> String {
        "the list of removed backup targets".into()
    }
}

pub fn require_support(link: &mut Link) -> Result<()> {
    TargetRecord::require_level(link, "storing backup targets and schedules in the cluster")
}

/// The targets without which an operation must not continue.
#[derive(Clone, Copy)]
pub enum Needed<'a> {
    None,
    One(&'a str),
    All,
}

impl<'a> Needed<'a> {
    /// An operation without a name uses the only target, so it must see all of them.
    pub fn to_choose(name: Option<&'a str>) -> Needed<'a> {
        name.map_or(Needed::All, Needed::One)
    }
}

/// Fails if a needed target cannot be read, and warns of any other that cannot.
pub fn all(link: &mut Link, needed: Needed, observer: &dyn Observer) -> Result<BTreeMap<String, Record>> {
    let is_needed = |name: &str| match needed {
        Needed::None => false,
        Needed::One(needed) => needed == name,
        Needed::All => true,
    };
    let entries = TargetRecord::list(link)?.require(is_needed, observer)?;
    Ok(entries.into_iter().map(|entry| (entry.name, entry.value)).collect())
}

pub fn save(link: &mut Link, name: &str, record: &Record, observer: &dyn Observer) -> Result<()> {
    TargetRecord::put(link, name, record)?;
    link.report(VolumeEvent::Backup(BackupEvent::TargetSet { target: name.into() }));
    if link.key().is_none() {
        observer.warn("the cluster has no password, so every host that can reach it can read the target's secrets");
    }
    Ok(())
}

pub fn removed(link: &mut Link) -> Result<Removed> {
    let Some(directory) = files::directory(link, BACKUP_TARGETS_DIRECTORY)? else { return Ok(Removed::new()) };
    Ok(RemovedRecord::read_or_warn(link, ".", directory)?.unwrap_or_default())
}

/// Returns whether the target existed.
pub fn remove(link: &mut Link, name: &str) -> Result<bool> {
    let Some(ino) = TargetRecord::find(link, name)? else { return Ok(false) };
    let stored = files::xattr(link, ino, TargetRecord::ATTRIBUTE.name)?.unwrap_or_default();
    let revision = Record::decode(&stored, name).map_or(seconds(Timestamp::now()), |record| record.revision);
    TargetRecord::delete(link, name)?;
    let mut all = Vec::from_iter(removed(link)?);
    all.sort_by_key(|(_, revision)| Reverse(*revision));
    all.truncate(REMOVED_MAX - 1);
    all.push((name.into(), revision));
    let directory = files::create_directory(link, BACKUP_TARGETS_DIRECTORY)?;
    RemovedRecord::write(link, directory, &Removed::from_iter(all))?;
    link.report(VolumeEvent::Backup(BackupEvent::TargetRemoved { target: name.into() }));
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"version":1,"location":"/srv/nas","host_style":false,"password":"p","variables":{},"repository":"faf624120b5cdfdf4c6a07400e6fcef9faff92c273993c38b51b499541b69548","local":false,"revision":7}"#;
        records::assert_stored_form::<TargetRecord>("/.backup-targets/nas", "system.pstorage.backup-target", json);
        let json = r#"{"nas":7}"#;
        records::assert_stored_form::<RemovedRecord>("/.backup-targets/.", "trusted.pstorage.removed", json);
    }
}
