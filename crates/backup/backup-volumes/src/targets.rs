//! Adds, finds and opens backup targets.
//!
//! The cluster stores a target, so that every host can run its schedules and new credentials are entered once. The hosts also keep
//! copies, because restoring must work when the cluster is gone.

mod cluster_records;
mod copies;
mod host_files;
mod proxy;
mod record;
mod risks;

pub use proxy::serve_directories;

use crate::bases;
use crate::catalog::short_id;
use crate::error::classify;
use crate::location::Location;
use crate::recovery::RestoreOptions;
use crate::selection::Filter;
use anyhow::{Context, Result, bail};
use backup_repository::{Id, Options, Repository};
use backup_schedule::Exclusions;
use backup_target::Secret;
use cluster_records::Needed;
use jiff::Timestamp;
use proxy::Proxy;
use record::Record;
use session::cluster::ClusterSpec;
use session::error::ErrorKind;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use session::{bail_as, ensure_as, error_as};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A host that has a copy of its own does not wait long for a cluster that may be gone.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an operation waits for one that conflicts with it, such as pruning.
const LOCK_WAIT: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug)]
pub struct TargetSummary {
    pub name: String,
    /// In restic's notation.
    pub location: String,
    /// The cluster stores it, so all hosts and schedules can use it.
    pub is_shared: bool,
}

#[derive(Clone, Debug)]
pub struct Added {
    pub target: TargetSummary,
    /// The repository has been created.
    pub is_new: bool,
    /// The target has existed with another repository, so its earlier backups are gone.
    pub has_other_repository: bool,
}

/// Where a target is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    /// In the cluster if there is one, with a copy on this host.
    Both,
    Cluster,
    /// This host then prefers it to the cluster's target of that name. It can thus have other credentials.
    Host,
}

pub struct NewTarget<'a> {
    pub name: &'a str,
    pub location: &'a str,
    /// The bucket is addressed as part of the host name.
    pub is_host_style: bool,
    /// Is told whether the repository will be created.
    pub password: &'a dyn Fn(bool) -> Result<Secret>,
    /// Returns the `AWS_*` and proxy variables, such as those of the environment.
    pub variables: &'a dyn Fn(&str) -> Option<String>,
    /// The private CA in PEM format. The default is the content of the file that `AWS_CA_BUNDLE` names.
    pub ca_certificates: Option<&'a str>,
    pub placement: Placement,
}

/// An open target.
pub struct Target {
    pub(crate) name: String,
    pub(crate) objects: Arc<dyn backup_target::Target>,
    pub(crate) repository: Repository,
    pub(crate) observer: Arc<dyn Observer>,
    /// The most bytes per second that a backup reads or a restore writes.
    pub(crate) rate: Option<u64>,
    pub(crate) filter: Filter,
    pub(crate) exclusions: Exclusions,
    pub(crate) restore_options: RestoreOptions,
    record: Record,
    is_shared: bool,
}

impl Target {
    fn open(name: &str, record: Record, is_shared: bool, observer: Arc<dyn Observer>) -> Result<Target> {
        Target::open_in(record.connect(observer.clone()), name, record, is_shared, observer)
    }

    fn open_in(
        objects: Result<Arc<dyn backup_target::Target>>,
        name: &str,
        record: Record,
        is_shared: bool,
        observer: Arc<dyn Observer>,
    ) -> Result<Target> {
        risks::describe_near_expiry(name, &record, Timestamp::now()).inspect(|text| observer.warn(text));
        let open = || {
            let objects = objects?;
            let repository = match Repository::open(objects.clone(), &record.password(), options()) {
                Err(backup_repository::Error::NotInitialised) => bail!(
                    "{}. If the backups are lost for good, `pstorage backup target add` starts a new repository",
                    describe_missing(&record)
                ),
                result => result.map_err(classify)?,
            };
            if let Some(known) = record.repository.filter(|known| *known != repository.id()) {
                bail_as!(
                    InvalidInput,
                    "{}; if that is intended, add the target again",
                    describe_replaced(&record, known, repository.id())
                );
            }
            anyhow::Ok((objects, repository))
        };
        let (objects, repository) = open().with_context(|| format!("cannot open backup target `{name}`"))?;
        Ok(Target {
            name: name.into(),
            objects,
            repository,
            observer,
            rate: None,
            filter: Filter::default(),
            exclusions: Exclusions::default(),
            restore_options: RestoreOptions::default(),
            record,
            is_shared,
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the cluster has a target of this name, and has responded.
    pub fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Limits the bytes per second that a backup reads, that a restore writes, and that pruning copies.
    pub fn set_rate(&mut self, rate: Option<u64>) {
        self.rate = rate.filter(|rate| *rate > 0);
    }

    /// Sets what the backups of directories leave out.
    pub fn set_exclusions(&mut self, exclusions: Exclusions) {
        self.exclusions = exclusions;
    }

    /// Applies to the backups that are opened afterwards.
    pub fn set_restore_options(&mut self, options: RestoreOptions) {
        self.restore_options = options;
    }

    /// Returns the number of requests since the target was opened.
    pub fn requests(&self) -> u64 {
        self.objects.request_counts().total()
    }
}

/// The targets of a cluster and of this host.
pub struct Targets {
    /// `None` on a host that knows no cluster.
    at: Option<ClusterSpec>,
    observer: Arc<dyn Observer>,
}

impl Targets {
    pub fn new(at: &ClusterSpec, observer: Arc<dyn Observer>) -> Targets {
        Targets { at: at.name().is_ok().then(|| at.clone()), observer }
    }

    /// Opens or creates the repository, and then stores the target. For an existing target, that replaces the credentials.
    pub fn add(&self, new: &NewTarget) -> Result<Added> {
        let (name, mut record) = (new.name, Record::new(new)?);
        check_name(name)?;
        let read_within = |limit| self.read_cluster(limit, cluster_records::require_support, Needed::One(name));
        let shared = match new.placement {
            Placement::Host => None,
            Placement::Cluster => Some(read_within(CONNECT_TIMEOUT)?),
            Placement::Both if self.at.is_none() => None,
            Placement::Both => {
                let explain = |e: &anyhow::Error| format!("target `{name}` is added only to this host: {e:#}");
                read_within(FALLBACK_TIMEOUT).inspect_err(|e| self.observer.warn(&explain(e))).ok()
            }
        };
        let own = if new.placement == Placement::Cluster { None } else { host_files::find(name)? };
        let existing = shared.as_ref().and_then(|all| all.get(name)).or(own.as_ref());
        if let Some(old) = existing.filter(|old| old.location != record.location) {
            bail_as!(
                Exists,
                "backup target `{name}` is already {}; remove it first, or choose another name",
                old.location
            );
        }
        if let Some(risk) = self.cluster_name().and_then(|cluster| risks::describe_own_mount(cluster, &record)) {
            self.observer.warn(&risk);
            self.observer.confirm(&format!("Add target `{name}` anyway?"))?;
        }
        // The hosts' clocks may differ.
        let after = existing.into_iter().chain(&own).map(|old| old.revision.saturating_add(1));
        record.revision = after.fold(crate::catalog::seconds(Timestamp::now()), u64::max);
        let objects = record.connect(self.observer.clone())?;
        let is_new = !Repository::exists(objects.clone()).map_err(classify)?;
        if is_new && existing.is_some() {
            self.observer.warn(&format!(
                "{}. A new repository has none of the earlier backups of target `{name}`",
                describe_missing(&record)
            ));
            self.observer.confirm("Create a new, empty repository there?")?;
        }
        let password = (new.password)(is_new)?;
        let open = if is_new { Repository::init } else { Repository::open };
        let (id, former) =
            (open(objects, &password, options()).map_err(classify)?.id(), existing.and_then(|old| old.repository));
        if let Some(former) = former.filter(|former| *former != id && !is_new) {
            self.observer.warn(&describe_replaced(&record, former, id));
            self.observer.confirm(&format!("Use that repository for target `{name}` from now on?"))?;
        }
        record.set_repository(id, &password);
        if new.placement != Placement::Cluster {
            host_files::save(name, &record)?;
        }
        let replaced = former.filter(|former| *former != id);
        if shared.is_some() {
            self.with_link(CONNECT_TIMEOUT, |link| cluster_records::save(link, name, &record, &*self.observer))?;
            self.delete_unused_bases(replaced);
        }
        risks::describe_temporary(name, &record).inspect(|text| self.observer.warn(text));
        let target = TargetSummary { name: name.into(), location: record.location, is_shared: shared.is_some() };
        Ok(Added { target, is_new, has_other_repository: replaced.is_some() })
    }

    fn cluster_name(&self) -> Option<&str> {
        self.at.as_ref()?.name().ok()
    }

    /// Stores the cluster's targets on this host, so that it can still reach them after the cluster is lost.
    pub fn refresh_copies(&self) -> Result<()> {
        self.with_link(CONNECT_TIMEOUT, |link| {
            let shared = cluster_records::all(link, Needed::None, &*self.observer)?;
            refresh_copies(link, &shared)
        })
    }

    /// Two targets can name one repository.
    fn delete_unused_bases(&self, repository: Option<Id>) {
        let is_unused = |id: &Id| {
            self.all(Needed::All).is_ok_and(|(all, _)| all.values().all(|other| other.repository != Some(*id)))
        };
        if let Some((at, repository)) = self.at.as_ref().zip(repository.filter(is_unused)) {
            bases::delete_all(at, repository, &*self.observer);
        }
    }

    pub fn list(&self) -> Result<Vec<TargetSummary>> {
        let (all, shared) = self.all(Needed::None)?;
        let summarize = |(name, record): (String, Record)| TargetSummary {
            is_shared: shared.contains(&name),
            name,
            location: record.location,
        };
        Ok(all.into_iter().map(summarize).collect())
    }

    /// Without a name, there must be exactly one target.
    pub fn open(&self, name: Option<&str>) -> Result<Target> {
        name.map(check_name).transpose()?;
        let own = name.map(host_files::find).transpose()?.flatten().filter(|record| record.is_local);
        if let Some((name, record)) = name.zip(own) {
            return Target::open(name, record, false, self.observer.clone());
        }
        let (mut all, shared) = self.all(Needed::to_choose(name))?;
        if let Some(name) = name.filter(|name| !all.contains_key(*name))
            && let Some(record) = copies::all(self.cluster_name()).remove(name)
        {
            self.observer.note(&format!("the cluster does not have target `{name}`, so this host's copy is used"));
            all.insert(name.into(), record);
        }
        let (name, record) = choose(all, name)?;
        Target::open(&name, record, shared.contains(&name), self.observer.clone())
    }

    /// Opens a target of the cluster. `open` is returned instead if it has been opened with the current credentials.
    pub fn open_shared(&self, name: &str, open: Option<Target>) -> Result<Target> {
        let record = self.shared_record(name)?;
        match open.filter(|target| target.name == name && target.record == record) {
            Some(target) => Ok(target),
            None => Target::open_in(self.connect_shared(name, &record), name, record, true, self.observer.clone()),
        }
    }

    fn shared_record(&self, name: &str) -> Result<Record> {
        self.read_cluster(CONNECT_TIMEOUT, |_| Ok(()), Needed::One(name))?.remove(name).ok_or_else(|| not_found(name))
    }

    /// The service user reaches a directory through this host's scheduler, if that runs.
    fn connect_shared(&self, name: &str, record: &Record) -> Result<Arc<dyn backup_target::Target>> {
        if let (Some(at), Location::Directory(_)) = (&self.at, Location::parse(&record.location)?)
            && let Some(proxy) = Proxy::open(at.name()?, name, &record.location).map_err(classify)?
        {
            return Ok(Arc::new(proxy));
        }
        record.connect(self.observer.clone())
    }

    /// Returns the name of the target that [`Self::open`] would open.
    pub fn resolve(&self, name: Option<&str>) -> Result<String> {
        Ok(choose(self.all(Needed::to_choose(name))?.0, name)?.0)
    }

    /// Returns the name of a target that the cluster stores. One that only this host has is copied there first.
    pub fn share(&self, name: Option<&str>) -> Result<String> {
        let shared = self.read_cluster(CONNECT_TIMEOUT, cluster_records::require_support, Needed::to_choose(name))?;
        let mut all = host_files::all()?;
        if shared.is_empty() {
            all = merge(all, copies::all(self.cluster_name()));
        }
        all.extend(shared.clone());
        let (name, record) = choose(all, name)?;
        if !shared.contains_key(&name) {
            ensure_as!(
                InvalidInput,
                !record.is_local,
                "backup target `{name}` is only for this host; add it without --local, so that all hosts can use it"
            );
            self.with_link(CONNECT_TIMEOUT, |link| cluster_records::save(link, &name, &record, &*self.observer))?;
            self.observer.note(&format!("the cluster now stores target `{name}`, so that all hosts can use it"));
        }
        Ok(name)
    }

    /// Deletes the records of the target, even if they are damaged, and the snapshots that the volumes keep for it. Its backups stay.
    pub fn remove(&self, name: &str, placement: Placement) -> Result<()> {
        check_name(name)?;
        let is_in_cluster = placement == Placement::Cluster || placement == Placement::Both && self.at.is_some();
        let shared =
            is_in_cluster.then(|| self.read_cluster(CONNECT_TIMEOUT, |_| Ok(()), Needed::One(name)).ok()).flatten();
        let was_shared =
            is_in_cluster && self.with_link(CONNECT_TIMEOUT, |link| cluster_records::remove(link, name))?;
        let was_own =
            placement != Placement::Cluster && host_files::remove(name)? | copies::remove(self.cluster_name(), name)?;
        self.delete_unused_bases(shared.and_then(|all| all.get(name)?.repository));
        if was_shared || was_own { Ok(()) } else { Err(not_found(name)) }
    }

    /// Returns the record that applies for each name, and the names that the cluster has.
    fn all(&self, needed: Needed) -> Result<(BTreeMap<String, Record>, Vec<String>)> {
        let (own, copies) = (host_files::all()?, copies::all(self.cluster_name()));
        let has_fallback = !own.is_empty() || !copies.is_empty();
        let read = |link: &mut Link| {
            let shared = cluster_records::all(link, needed, &*self.observer)?;
            // The directory may be read-only. The scheduler reports that.
            _ = refresh_copies(link, &shared);
            Ok(shared)
        };
        let mut shared = BTreeMap::new();
        if self.at.is_some() {
            match self.with_link(if has_fallback { FALLBACK_TIMEOUT } else { CONNECT_TIMEOUT }, read) {
                Ok(records) => shared = records,
                // This key may not see the cluster's targets, so this host's own are all that it has.
                Err(e) if ErrorKind::of(&e) == ErrorKind::PermissionDenied && has_fallback => {}
                Err(e) if has_fallback => self.observer.note(&format!("using this host's own targets: {e:#}")),
                Err(e) => {
                    return Err(e.context(
                        "this host has no backup target (`pstorage backup target add --local` adds one), and cannot read the cluster's",
                    ));
                }
            }
        }
        let names = Vec::from_iter(shared.keys().cloned());
        // The refresh may have removed some of the copies.
        let mut copies = copies::all(self.cluster_name());
        // A cluster without targets may have replaced a lost one.
        if !shared.is_empty() {
            copies.retain(|name, _| shared.contains_key(name));
        }
        Ok((merge(own, merge(copies, shared)), names))
    }

    fn read_cluster(
        &self,
        limit: Duration,
        check: fn(&mut Link) -> Result<()>,
        needed: Needed,
    ) -> Result<BTreeMap<String, Record>> {
        self.with_link(limit, |link| check(link).and_then(|()| cluster_records::all(link, needed, &*self.observer)))
    }

    fn with_link<T>(&self, limit: Duration, work: impl FnOnce(&mut Link) -> Result<T>) -> Result<T> {
        let at = self.at.as_ref().ok_or_else(|| error_as!(InvalidInput, "no cluster specified; name it with -c"))?;
        session::leader::require_server_key(at.name()?)?;
        let mut link = Link::open(at, limit)?;
        link.set_deadline(Some(Instant::now() + CONNECT_TIMEOUT));
        let result = work(&mut link)?;
        link.close().map(|()| result)
    }
}

fn refresh_copies(link: &mut Link, shared: &BTreeMap<String, Record>) -> Result<()> {
    let removed = cluster_records::removed(link)?;
    copies::refresh(link.at.name()?, link.cluster, shared, &removed)
}

/// Says that a known target has no repository, and what usually causes that.
fn describe_missing(record: &Record) -> String {
    let advice = match Location::parse(&record.location) {
        Ok(Location::Directory(_)) => "if it is a mount point, mount its file system",
        _ => "check whether its objects were deleted, moved or expired by a lifecycle rule",
    };
    format!("{} no longer holds the target's repository; {advice}", record.location)
}

fn describe_replaced(record: &Record, known: Id, found: Id) -> String {
    let advice = match Location::parse(&record.location) {
        Ok(Location::Directory(_)) => "; check which file system is mounted there",
        _ => "",
    };
    format!(
        "{} holds another repository than when the target was added ({} instead of {}){advice}",
        record.location,
        short_id(found),
        short_id(known)
    )
}

/// The cluster's record replaces this host's copy, which may have old credentials, but neither a target that is only for this host nor
/// a later record.
fn merge(mut own: BTreeMap<String, Record>, mut shared: BTreeMap<String, Record>) -> BTreeMap<String, Record> {
    shared.retain(|name, record| own.get(name).is_none_or(|own| !own.is_local && !own.supersedes(record)));
    own.extend(shared);
    own
}

fn choose(mut all: BTreeMap<String, Record>, name: Option<&str>) -> Result<(String, Record)> {
    match name {
        Some(name) => all.remove_entry(name).ok_or_else(|| not_found(name)),
        None if all.len() > 1 => {
            bail_as!(
                InvalidInput,
                "choose a backup target with --target: {}",
                Vec::from_iter(all.into_keys()).join(", ")
            )
        }
        None => all
            .pop_first()
            .ok_or_else(|| error_as!(NotFound, "there is no backup target; add one with `pstorage backup target add`")),
    }
}

fn check_name(name: &str) -> Result<()> {
    ensure_as!(
        InvalidInput,
        volume::check_name(name).is_ok(),
        "invalid target name: use a-z, A-Z, 0-9, `.`, `_` and `-`, starting with a letter or a digit"
    );
    Ok(())
}

fn not_found(name: &str) -> anyhow::Error {
    error_as!(NotFound, "backup target `{name}` does not exist; `pstorage backup target list` shows those that do")
}

fn options() -> Options {
    const QUICK_KEY_COST: u8 = 8;
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let of_user = || variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let base = input::config::config_dir_override()
        .unwrap_or_else(|| of_user().unwrap_or("/var/cache".into()).join("pstorage"));
    let defaults = Options::new(&session::host_name());
    let key_cost = if host::quick_setup::is_enabled() { QUICK_KEY_COST } else { defaults.key_cost };
    Options { cache_dir: Some(base.join("backup-cache")), lock_wait: LOCK_WAIT, key_cost, ..defaults }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;
    use Placement::{Both, Host};

    pub(super) fn new_target(location: &str, placement: Placement) -> NewTarget<'_> {
        NewTarget {
            name: "t",
            location,
            is_host_style: false,
            password: &|_| unreachable!(),
            variables: &|_| None,
            ca_certificates: None,
            placement,
        }
    }

    fn records(location: &str, all: &[(&str, Placement)]) -> BTreeMap<String, Record> {
        all.iter()
            .map(|(name, placement)| (name.to_string(), Record::new(&new_target(location, *placement)).unwrap()))
            .collect()
    }

    #[test]
    fn the_record_of_the_cluster_applies_unless_the_host_has_a_local_target() {
        let own = records("/own", &[("copy", Both), ("local", Host), ("unshared", Both)]);
        let shared = records("/shared", &[("copy", Both), ("local", Both), ("new", Both)]);
        let merged = merge(own, shared);
        let locations = Vec::from_iter(merged.iter().map(|(name, record)| (name.as_str(), record.location.as_str())));
        assert_eq!(locations, [("copy", "/shared"), ("local", "/own"), ("new", "/shared"), ("unshared", "/own")]);
    }

    #[test]
    fn the_name_of_a_target_may_be_left_out_only_if_there_is_exactly_one() {
        let both = || records("/nas", &[("a", Both), ("b", Both)]);
        assert_eq!(choose(records("/nas", &[("a", Both)]), None).unwrap().0, "a");
        assert_eq!(choose(both(), Some("b")).unwrap().0, "b");
        assert_refused(choose(both(), Some("c")), ErrorKind::NotFound, "`c` does not exist");
        assert_refused(choose(both(), None), ErrorKind::InvalidInput, "--target: a, b");
        assert_refused(choose(BTreeMap::new(), None), ErrorKind::NotFound, "there is no backup target");
    }

    #[test]
    fn the_name_of_a_target_cannot_leave_the_directory_of_the_records() {
        check_name("nas-1.a_b").unwrap();
        for name in ["", "..", ".temporary", "a/b"] {
            assert_refused(check_name(name), ErrorKind::InvalidInput, "invalid target name");
        }
    }
}
