//! The quotas of users and groups below a directory.

use super::{CONNECT_TIMEOUT, Files, Location, QuotaChange, QuotaReport};
use crate::{ErrorKind, Observer};
use anyhow::Result;
use session::bail_as;
use session::link::Link;
use std::time::{Duration, Instant};
use terminal::units;
use types::InodeId;
use types::plural;
use wire::details::Usage;
use wire::directory_snapshots::is_in_snapshot;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::owner_quotas::{OWNER_LIMITS_MAX, OWNER_QUOTAS_LEVEL, Owner, OwnerUse, Page, Query, Reply, Subject};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// The limits and the use of all owners below a directory.
#[derive(Clone, Debug)]
pub struct OwnerReport {
    /// The default limits of users and of groups. 0 stands for none.
    pub defaults: [Usage; 2],
    /// The files that are not included in the use yet.
    pub uncounted: u64,
    /// Users before groups, each by id.
    pub owners: Vec<OwnerUse>,
}

impl Files<'_> {
    /// Returns `None` unless this is a directory with quotas per user or group.
    pub fn owner_quotas(&self, file: Location) -> crate::Result<Option<OwnerReport>> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let ino = file.resolve(link)?;
            if is_in_snapshot(ino) {
                return Ok(None);
            }
            let Some(Page { defaults, uncounted, mut owners, mut is_last }) = page(link, ino, None)? else {
                return Ok(None);
            };
            while !is_last {
                let Some(next) = page(link, ino, owners.last().map(|last| last.owner))? else { return Ok(None) };
                owners.extend(next.owners);
                is_last = next.is_last;
            }
            Ok(Some(OwnerReport { defaults, uncounted, owners }))
        })
    }

    /// Returns an owner's limit and use in the nearest directory with quotas per owner, and what all such directories leave.
    pub fn quota_of_owner(&self, file: Location, owner: Owner) -> crate::Result<QuotaReport> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let ino = file.resolve(link)?;
            if is_in_snapshot(ino) {
                bail_as!(InvalidInput, "`{}` is in a snapshot, which has no quotas; name the current directory", file.path);
            }
            match report_of(link, ino, owner)? {
                Some(report) => Ok(report),
                None => bail_as!(
                    NotFound,
                    "`{}` is not under quotas per user or group; set one with `pstorage attr set --user` or `--default-user`",
                    file.path
                ),
            }
        })
    }

    /// Changes a limit, and waits until the directory's existing files have been counted.
    pub fn set_owner_quota(&self, file: Location, subject: Subject, change: QuotaChange) -> crate::Result<()> {
        let (observer, path) = (self.0.observer(), file.path);
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let ino = file.resolve(link)?;
            match link.meta(MetaOp::SetOwnerQuota { ino, subject, bytes: change.bytes, files: change.files })? {
                Ok(_) => {}
                Err(MetaError::NotDir) => {
                    bail_as!(InvalidInput, "`{path}` is not a directory; set the quota on the directory that holds it")
                }
                Err(MetaError::TooLarge) => bail_as!(
                    InvalidInput,
                    "{OWNER_LIMITS_MAX} users and groups already have their own limits in `{path}`; replace some with \
                     --default-user or --default-group"
                ),
                Err(e @ MetaError::LevelTooLow) => {
                    return Err(ErrorKind::from(&e).error(format!(
                        "quotas per user and group need feature level {OWNER_QUOTAS_LEVEL}; upgrade all servers and run \
                         `pstorage upgrade finalize`"
                    )));
                }
                Err(e) => return Err(ErrorKind::from(&e).error(format!("cannot set the quota of `{path}`: {e}"))),
            }
            wait_for_count(link, ino, observer)?;
            if let Subject::Owner(owner) = subject
                && page(link, ino, Some(owner))?.is_some()
                && let Some(report) = report_of(link, ino, owner)?.filter(QuotaReport::is_exceeded)
            {
                let (bytes, files) = (units::bytes(report.used.bytes), report.used.files);
                observer.note(&format!(
                    "{owner} is over its quota in `{path}`, with {bytes} in {}; it cannot add more until some are deleted", plural::count(files, "file")));
            }
            Ok(())
        })
    }
}

fn wait_for_count(link: &mut Link, ino: InodeId, observer: &dyn Observer) -> Result<()> {
    let (end, mut reported) = (Owner::both(u32::MAX, u32::MAX)[1], Instant::now());
    while let Some(Page { uncounted: uncounted @ 1.., .. }) = page(link, ino, Some(end))? {
        if reported.elapsed() >= STATUS_INTERVAL {
            observer.status(&format!("the limit is set; counting the existing files, of which {uncounted} remain"));
            reported = Instant::now();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Returns `None` if the leader's release has no such quotas, or if the key has no directories.
fn ask(link: &mut Link, ino: InodeId, query: Query) -> Result<Option<Reply>> {
    match link.meta(MetaOp::OwnerQuotas { ino, query })? {
        Ok(MetaOutcome::OwnerQuotas(reply)) => Ok(Some(*reply)),
        Ok(_) | Err(MetaError::LevelTooLow | MetaError::OutOfScope) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn page(link: &mut Link, ino: InodeId, after: Option<Owner>) -> Result<Option<Page>> {
    Ok(if let Some(Reply::Page(page)) = ask(link, ino, Query::List { after })? { page } else { None })
}

fn report_of(link: &mut Link, ino: InodeId, owner: Owner) -> Result<Option<QuotaReport>> {
    let Some(Reply::Quotas(quotas)) = ask(link, ino, Query::Of(owner))? else { return Ok(None) };
    Ok(quotas.first().map(|nearest| QuotaReport::new(nearest.limit, nearest.used, &quotas)))
}
