//! Lists, creates and locks the records of mirrors.

use anyhow::{Result, bail};
use client::{ClientAnswer, LockAction};
use mirror::{Attempt, Mirror, Status};
use session::leader::Leader;
use session::link::Link;
use session::records::{Record, require_level};
use session::{bail_as, ensure_as, error_as};
use std::ops::Range;
use std::time::Duration;
use types::{InodeId, SessionId};
use volume_admin::volumes::{self, RELEASE_TIMEOUT};
use wire::attributes::{self, Attribute};
use wire::locks::{LockKind, LockResult};
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::VolumeEvent;
use wire::volume::mirrors::{
    HOLDER_BYTE, MEMBERSHIP_LEVEL, MIRRORS_DIRECTORY, MIRRORS_MAX, MirrorEvent, MirrorListing,
};
use wire::volume::status::Effect;

/// Each waiter that is ahead in the queue of the lock takes one round.
const FENCE_ROUNDS: usize = 16;
/// The holder also locks this range if it does not use the peer. Adjacent locks would merge.
const LOCAL_WORK: Range<u64> = HOLDER_BYTE + 2..HOLDER_BYTE + 3;

/// [`try_lock`] and [`seize`] take its lock.
pub(crate) struct MirrorRecord;

impl Record for MirrorRecord {
    type Value = Mirror;
    const DIRECTORY: &str = MIRRORS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::MIRROR;
    const LIMIT: usize = MIRRORS_MAX;

    fn title(name: &str) -> String {
        format!("mirror `{name}`")
    }

    fn decode(name: &str, stored: &[u8]) -> Result<Mirror> {
        Self::ENVELOPE.decode(stored).ok_or_else(|| unreadable(name))
    }
}

/// It only describes the last transfer, so the next transfer replaces one that cannot be read.
pub(crate) struct AttemptRecord;

impl Record for AttemptRecord {
    type Value = Attempt;
    const DIRECTORY: &str = MIRRORS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::MIRROR_ATTEMPT;

    fn title(name: &str) -> String {
        format!("the last transfer of mirror `{name}`")
    }
}

#[derive(Clone, Debug, Default)]
pub struct Listing {
    pub mirrors: Vec<Status>,
    /// The names of the mirrors that need a later release.
    pub unreadable: Vec<String>,
}

impl Listing {
    pub fn read(leader: &mut Leader) -> Result<Listing> {
        Ok(Listing::decode(&leader.mirrors()?))
    }

    /// Like [`Self::read`], but also sets [`Status::faulty_volume`].
    pub fn read_with_faults(leader: &mut Leader) -> Result<Listing> {
        let mut listing = Listing::read(leader)?;
        let copies =
            Vec::from_iter(listing.mirrors.iter_mut().filter(|status| status.mirror.role == mirror::Role::Copy));
        if copies.is_empty() {
            return Ok(listing);
        }
        let statuses = leader.call(
            |_| true,
            |leader| match leader.serves_volume_status() {
                true => leader.volume_statuses(&[], None).map(Some),
                false => Ok(Some(Default::default())),
            },
        )?;
        let mut faulty = volumes::all_volumes(leader)?;
        faulty.retain(|volume| {
            statuses
                .get(&volume.ino)
                .and_then(|status| status.fault)
                .is_some_and(|fault| fault.effect >= Effect::Damaged)
        });
        for copy in copies {
            let is_faulty = |name: &&String| faulty.iter().any(|volume| volume.name == name.as_bytes());
            copy.faulty_volume = copy.mirror.names_of(&copy.mirror.volumes).iter().find(is_faulty).cloned();
        }
        Ok(listing)
    }

    pub fn decode(stored: &MirrorListing) -> Listing {
        let mut listing = Listing::default();
        for listed in &stored.mirrors {
            let name = String::from_utf8_lossy(&listed.name).into_owned();
            match MirrorRecord::decode(&name, &listed.definition) {
                Ok(mirror) => listing.mirrors.push(Status {
                    attempt: AttemptRecord::decode(&name, &listed.runs).unwrap_or_default(),
                    name,
                    is_running: listed.runner.as_ref().is_some_and(|runner| runner.is_responding),
                    is_held: mirror.is_held(stored.restore),
                    faulty_volume: None,
                    now: stored.now,
                    mirror,
                }),
                Err(_) => listing.unreadable.push(name),
            }
        }
        listing
    }

    pub fn get(&self, name: &str) -> Result<&Status> {
        if self.unreadable.iter().any(|other| other == name) {
            return Err(unreadable(name));
        }
        self.mirrors.iter().find(|status| status.name == name).ok_or_else(|| not_found(name))
    }
}

pub(crate) fn not_found(name: &str) -> anyhow::Error {
    error_as!(NotFound, "mirror `{name}` does not exist; `pstorage mirror status` shows the existing ones")
}

fn unreadable(name: &str) -> anyhow::Error {
    error_as!(Unsupported, "mirror `{name}` needs a newer release of pstorage; upgrade this host")
}

pub(crate) fn check_name(kind: &str, name: &str) -> Result<()> {
    wire::volume::check_name(name).map_err(|_| {
        error_as!(InvalidInput, "invalid {kind} name `{name}`: use 1 to 128 letters, digits, `.`, `_` and `-`, starting with a letter or a digit")
    })
}

pub(crate) fn find(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
    check_name("mirror", name)?;
    MirrorRecord::find(link, name)
}

pub(crate) fn get(link: &mut Link, name: &str) -> Result<InodeId> {
    find(link, name)?.ok_or_else(|| not_found(name))
}

pub(crate) fn read(link: &mut Link, name: &str, ino: InodeId) -> Result<Mirror> {
    let reply = link.meta(MirrorRecord::read_operation(ino))?;
    ensure_as!(Busy, get(link, name)? == ino, "mirror `{name}` has just been replaced; try again");
    MirrorRecord::decode_reply(name, reply)?.ok_or_else(|| unreadable(name))
}

/// Fails if a host of this cluster may be unable to read the record.
pub(crate) fn check_level(link: &mut Link, mirror: &Mirror) -> Result<()> {
    if mirror.has_changed_members() { check_changeable(link) } else { Ok(()) }
}

/// Fails if a host of this cluster may be unable to follow a change of a mirror's volumes.
pub(crate) fn check_changeable(link: &mut Link) -> Result<()> {
    require_level(link, MEMBERSHIP_LEVEL, "a change of a mirror's volumes")
}

pub(crate) fn create(link: &mut Link, name: &str, mirror: &Mirror) -> Result<()> {
    check_level(link, mirror)?;
    ensure_as!(
        InvalidInput,
        !MirrorRecord::is_full(link)?,
        "the cluster has {MIRRORS_MAX} mirrors already; remove one, or put more volumes into each"
    );
    MirrorRecord::put_new(link, name, mirror)?;
    link.report(VolumeEvent::Mirror(MirrorEvent::Set { mirror: name.into() }));
    Ok(())
}

/// Returns false if another session still holds the lock after `limit`. Waiting ends the session of a disconnected holder.
pub(crate) fn try_lock(link: &mut Link, ino: InodeId, limit: Duration) -> Result<bool> {
    Ok(volumes::lock(link, ino, HOLDER_BYTE..HOLDER_BYTE + 1, limit)?.is_ok())
}

/// Takes the lock from a holder that does not finish soon. For that holder, this is like a crash.
pub(crate) fn seize(link: &mut Link, ino: InodeId) -> Result<()> {
    // The request stays in the queue during the fence. Otherwise a service would take the free lock first.
    let ticket = link.submit(volumes::lock_operation(ino, HOLDER_BYTE..HOLDER_BYTE + 1, true));
    for _ in 0..FENCE_ROUNDS {
        if let Some(answer) = link.wait_at_most(ticket, RELEASE_TIMEOUT)? {
            let is_held = answer? == ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held));
            ensure_as!(Busy, is_held, "the mirror cannot be locked now; try again");
            link.depend_on_session();
            return Ok(());
        }
        let holders = other_holders(link, ino)?;
        end_sessions(link, holders)?;
    }
    bail_as!(Busy, "other commands keep taking the mirror; try again later")
}

/// Like [`seize`], but [`stop_transfer`] spares this holder.
pub(crate) fn seize_for_local_work(link: &mut Link, ino: InodeId) -> Result<()> {
    // The mark comes first, so that the lock is never held without it.
    let is_marked = volumes::lock(link, ino, LOCAL_WORK, RELEASE_TIMEOUT)?.is_ok();
    seize(link, ino)?;
    if is_marked {
        return Ok(());
    }
    // The previous holder had the mark.
    volumes::lock(link, ino, LOCAL_WORK, RELEASE_TIMEOUT).map(drop)
}

/// Ends the session that holds the lock, unless it works without the peer, as a promotion does.
pub(crate) fn stop_transfer(link: &mut Link, ino: InodeId) -> Result<()> {
    // A promotion that is in this list has set its mark before the test.
    let mut holders = other_holders(link, ino)?;
    let test = volumes::range_operation(ino, LOCAL_WORK, LockAction::Test { kind: LockKind::Write });
    // The promotion may still wait for a transfer, and may be interrupted before it ends that transfer.
    if let ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Busy(mark))) = link.run(test)?? {
        holders.retain(|session| *session != mark.owner.session);
    }
    end_sessions(link, holders)
}

fn other_holders(link: &mut Link, ino: InodeId) -> Result<Vec<SessionId>> {
    let MetaOutcome::Lockers(holders) = link.meta(MetaOp::Lockers { inos: vec![ino] })?? else {
        bail!("unexpected reply from the cluster: expected lock holders");
    };
    let own = link.event_loop().node().session();
    Ok(holders.into_iter().map(|(session, ..)| session).filter(|session| *session != own).collect())
}

fn end_sessions(link: &mut Link, sessions: Vec<SessionId>) -> Result<()> {
    for session in sessions {
        link.meta(MetaOp::EndSession { session })??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{NOW, assert_refused, primary};
    use session::error::ErrorKind;
    use wire::volume::VolumeUser;
    use wire::volume::backups::ListedSchedule;

    fn listed(name: &str, definition: &[u8]) -> ListedSchedule {
        ListedSchedule { name: name.into(), definition: definition.into(), runs: Vec::new(), runner: None }
    }

    fn decode(mirrors: Vec<ListedSchedule>, restore: u64) -> Listing {
        Listing::decode(&MirrorListing { now: NOW, restore, mirrors, ..MirrorListing::default() })
    }

    #[test]
    fn an_unreadable_mirror_never_runs_and_hides_no_other() {
        let stored = serde_json::to_string(&primary()).unwrap();
        let later = stored.replacen('{', r#"{"later":1,"#, 1);
        let with_corrupt_attempt = ListedSchedule { runs: "corrupt".into(), ..listed("m", stored.as_bytes()) };
        let listing = decode(vec![listed("later", later.as_bytes()), listed("empty", b""), with_corrupt_attempt], 0);
        assert_eq!(listing.unreadable, ["later", "empty"]);
        assert_eq!(listing.mirrors.len(), 1);
        assert_eq!(listing.get("m").unwrap().attempt, Attempt::default());
        assert_refused(listing.get("later"), ErrorKind::Unsupported, "mirror `later` needs a newer release");
        assert_refused(listing.get("other"), ErrorKind::NotFound, "mirror `other` does not exist");
    }

    #[test]
    fn a_mirror_runs_while_its_holder_responds_and_is_held_after_a_restore() {
        let stored = serde_json::to_vec(&primary()).unwrap();
        for (is_responding, restore, expected) in [
            (None, 0, (false, false)),
            (Some(false), 0, (false, false)),
            (Some(true), 0, (true, false)),
            (None, 1, (false, true)),
        ] {
            let runner = is_responding.map(|is_responding| VolumeUser { description: "h1".into(), is_responding });
            let status = decode(vec![ListedSchedule { runner, ..listed("m", &stored) }], restore).mirrors.remove(0);
            assert_eq!((status.is_running, status.is_held), expected, "{is_responding:?} {restore}");
        }
    }

    #[test]
    fn a_name_from_a_peer_cannot_leave_the_directory_of_the_records() {
        check_name("mirror", "vm-1.a_b").unwrap();
        for name in ["", ".", "..", "a/b", &"m".repeat(129)] {
            assert_refused(check_name("mirror", name), ErrorKind::InvalidInput, "invalid mirror name");
        }
    }

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"id":5,"peer":"west","volumes":["db"],"settings":{"interval":86400,"rate":52428800},"paused":true,"role":"primary","generation":5,"restore":0,"complete":{"id":6,"time":7},"pending":null,"created":7}"#;
        session::records::assert_stored_form::<MirrorRecord>("/.mirrors/db", "trusted.pstorage.mirror", json);
        let json = r#"{"host":"host1","started":7,"ended":8,"sent":5294,"progress":null,"failure":null,"due":false}"#;
        session::records::assert_stored_form::<AttemptRecord>("/.mirrors/db", "trusted.pstorage.mirror-attempt", json);
    }
}
