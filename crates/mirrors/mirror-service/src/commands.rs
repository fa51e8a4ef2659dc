//! The operations of an operator. Each takes the mirror from a running transfer, which resumes later.

use crate::channel::{Channel, Unreachable};
use crate::members::{self, Index, Tag};
use crate::outgoing::save_attempt;
use crate::site::{ClusterSite, RollbackFailed};
use crate::store::{self, MirrorRecord};
use crate::{copies, peers, sources};
use anyhow::{Context, Result};
use mirror::{Attempt, Found, Frame, Mirror, Point, Refusal, Role, Settings, Side, Status, member};
use session::cluster::ClusterSpec;
use session::error::ErrorKind;
use session::leader::{Leader, require_server_key};
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use session::records::{Record, require_level};
use session::{bail_as, ensure_as};
use volume_admin::Engines;
use volume_admin::budget::Estimate;
use volume_admin::budget::guard::{Accuracy, Need, Work};
use volume_admin::snapshots::engine::Engine;
use volume_admin::snapshots::{clones, mirrored};
use volume_admin::volumes::inventory::data_bytes;
use volume_admin::volumes::{self, VolumeFile};
use wire::volume::mirrors::{MEMBERSHIP_LEVEL, MirrorEvent, snapshot_name};

/// The cluster that this process belongs to.
#[derive(Clone, Copy)]
pub struct Local<'a> {
    pub engines: Engines,
    pub at: &'a ClusterSpec,
    pub observer: &'a dyn Observer,
}

/// What is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Change {
    /// In seconds.
    pub interval: Option<u64>,
    /// In bytes per second, or 0 for no limit.
    pub rate: Option<u64>,
    pub is_paused: Option<bool>,
}

impl Change {
    fn apply_to(self, old: Settings) -> Result<Settings> {
        let interval = self.interval.unwrap_or(old.interval);
        let settings = Settings { interval, rate: self.rate.or(old.rate).filter(|rate| *rate > 0) };
        settings.check()?;
        Ok(settings)
    }

    /// `settings` are the result of [`Self::apply_to`].
    fn store(self, mirror: &mut Mirror, settings: Settings) {
        mirror.settings = settings;
        mirror.is_paused = self.is_paused.unwrap_or(mirror.is_paused);
    }
}

#[derive(Clone, Debug)]
pub struct Outcome {
    pub status: Status,
    /// The point to which a promotion has returned the volumes.
    pub reverted_to: Option<Point>,
    /// That point has this cluster's content from before a failback, and its time does not tell the age of the data.
    pub has_undone_failback: bool,
    /// The name of the snapshots that have the volumes' earlier content.
    pub preserved: Option<String>,
}

/// Where a command works.
#[derive(Clone, Copy)]
enum Scope {
    Primary,
    /// In either role, and without the peer.
    Local,
}

/// Gives an error the kind that the management API reports.
fn classify(error: anyhow::Error) -> anyhow::Error {
    let kind = match error.downcast_ref() {
        Some(Refusal::NameTaken | Refusal::Unrelated(_)) => ErrorKind::Exists,
        Some(Refusal::Changed(_)) => ErrorKind::Busy,
        Some(Refusal::Unexpected) => ErrorKind::Unsupported,
        Some(refusal) if refusal.is_conflict() => ErrorKind::InUse,
        Some(_) => ErrorKind::InvalidInput,
        None if error.is::<Unreachable>() => ErrorKind::TimedOut,
        None => return error,
    };
    kind.error(format!("{error:#}"))
}

/// Makes the services start a transfer without waiting for the interval.
fn make_due(site: &mut ClusterSite) -> Result<()> {
    let (ino, attempt) = (site.ino, Attempt { is_due: true, ..site.attempt.clone() });
    save_attempt(site.link()?, ino, &attempt)
}

/// Lets the status show an interrupted promotion. The mark ends when the copy becomes the primary.
fn mark_promotion(site: &mut ClusterSite, is_promoting: bool) -> Result<()> {
    if std::mem::replace(&mut site.attempt.is_promoting, is_promoting) == is_promoting {
        return Ok(());
    }
    let (ino, attempt) = (site.ino, site.attempt.clone());
    save_attempt(site.link()?, ino, &attempt)
}

/// Fails unless the volume can become a mirror's source.
fn check_source(link: &mut Link, file: &VolumeFile) -> Result<()> {
    let volume = &file.name;
    if let Some(other) = sources::mirror_of(link, file.ino)? {
        bail_as!(InUse, "volume `{volume}` belongs to mirror `{}` already; remove that first", other.name);
    }
    mirrored::check_not_copy(link, file, "mirror")?;
    ensure_as!(
        Unsupported,
        Engine::of(link, file.ino)? != Some(Engine::Csnap),
        "mirrors need native snapshots, but volume `{volume}` uses csnap; run `pstorage volume convert {volume}` first"
    );
    Ok(())
}

/// Returns the member of this mirror whose volume has this name, or had it when it was deleted.
fn member_named(link: &mut Link, mirror: &Mirror, name: &str) -> Result<Option<String>> {
    Ok(match members::peek(link, name)? {
        Some((_, Some(tag))) if tag.is_in(mirror) => Some(tag.member),
        Some(_) => None,
        None => mirror.all_members().find(|member| mirror.name_of(member) == name).cloned(),
    })
}

fn remove(side: &mut Side<ClusterSite>, as_is: bool) -> Result<()> {
    let is_consistent = if as_is { side.release_as_is() } else { side.release() };
    let advise = |error: anyhow::Error| match error.is::<RollbackFailed>() {
        true => ErrorKind::of(&error).error(format!(
            "{error:#}; the mirror can be removed as it is, without a rollback (--as-is, or `as_is` over REST)"
        )),
        false => error,
    };
    if !is_consistent.map_err(advise)? {
        side.site.local.observer.warn(
            "the copy has not returned to a complete recovery point, so its volumes may be inconsistent; check them, roll them back \
             or delete them",
        );
    }
    let found = side.members()?;
    for (name, _) in found.iter().filter(|(_, volume)| volume.is_incomplete) {
        let name = side.mirror.name_of(name);
        side.site.local.observer.warn(&format!(
            "volume `{name}` is incomplete, and cannot be attached; roll it back to a snapshot, or delete it"
        ));
    }
    let (name, volumes) = (side.site.name.clone(), Vec::from_iter(found.into_iter().map(|(name, _)| name)));
    side.site.with_locked(&volumes, |link, files| files.iter().try_for_each(|file| Tag::remove(link, file.ino)))?;
    MirrorRecord::delete(side.site.link()?, &name)?;
    side.site.report(|mirror| MirrorEvent::Removed { mirror });
    if volumes.len() < side.mirror.volumes.len()
        && let Err(e) = sources::release_all(side.site.link()?, side.mirror.id)
    {
        side.site.local.observer.warn(&format!("a replaced volume may still have the mirror's snapshot: {e:#}"));
    }
    Ok(())
}

impl<'a> Local<'a> {
    fn link(self) -> Result<Link> {
        require_server_key(self.at.name()?)?;
        Link::open(self.at, CONNECT_TIMEOUT)
    }

    /// Runs `steps` under the mirror's lock. `action` completes "cannot …".
    fn run(
        self,
        name: &str,
        action: &str,
        scope: Scope,
        steps: impl FnOnce(&mut Side<ClusterSite<'a>>) -> Result<()>,
    ) -> Result<Outcome> {
        let mut link = self.link()?;
        let ino = store::get(&mut link, name)?;
        let context = || format!("cannot {action} mirror `{name}`");
        match scope {
            // A command that is going to be refused must not end a promotion or a transfer.
            Scope::Primary if store::read(&mut link, name, ino)?.role == Role::Copy => {
                return Err(classify(Refusal::NotPrimary.into()).context(context()));
            }
            Scope::Primary => store::seize(&mut link, ino)?,
            Scope::Local => store::seize_for_local_work(&mut link, ino)?,
        }
        let mut side = ClusterSite::load(self, link, name, ino)?;
        steps(&mut side).map_err(classify).with_context(context)?;
        let outcome = Outcome {
            status: side.site.status(),
            reverted_to: None,
            has_undone_failback: false,
            preserved: side.site.preserved.take(),
        };
        side.site.close().map(|()| outcome)
    }

    /// Adds a mirror, unless the peer refuses it. The mirror services then make the first copy.
    pub fn add(self, name: &str, volumes: &[String], peer: Option<&str>, settings: Settings) -> Result<Outcome> {
        let channel = self.create(name, volumes, peer, settings).map_err(classify)?;
        self.run(name, "add", Scope::Primary, |side| {
            side.site.channel = Some(channel);
            side.open().map(drop).or_else(|error| remove(side, false).and(Err(error)))?;
            side.update(|mirror| mirror.is_paused = false)
        })
    }

    /// The new mirror is paused, so that no service competes with the command.
    fn create(self, name: &str, names: &[String], peer: Option<&str>, settings: Settings) -> Result<Channel> {
        let (mut link, mut names) = (self.link()?, names.to_vec());
        names.sort();
        let (peer, mut leader) = (peers::get(&mut link, peer)?.paired()?, Leader::of(&link)?);
        let summary = leader.mirror_summary()?;
        let mirror =
            Mirror::new(host::random::nonzero_u64()?, &peer.name, names, settings, summary.restore, summary.now)?;
        let files =
            mirror.volumes.iter().map(|name| volumes::get_for_change(&mut link, name)).collect::<Result<Vec<_>>>()?;
        let is_new = store::find(&mut link, name)?.is_none();
        ensure_as!(
            Exists,
            is_new,
            "mirror `{name}` already exists; change it with `pstorage mirror set`, or choose another --name"
        );
        files.iter().try_for_each(|file| check_source(&mut link, file))?;
        self.confirm_space(&mut link, &peer, &files)?;
        let channel = Channel::dial_patiently(&mut link, &peer.name, &peer.addresses, &peer.key()?)?;
        for file in &files {
            Tag { mirror: mirror.id, member: file.name.clone() }.store(&mut link, file.ino)?;
        }
        store::create(&mut link, name, &Mirror { is_paused: true, ..mirror })?;
        link.close().map(|()| channel)
    }

    fn confirm_space(self, link: &mut Link, peer: &peers::Peer, files: &[VolumeFile]) -> Result<()> {
        let channel = Channel::dial_patiently(link, &peer.name, &peer.addresses, &peer.key()?)?;
        let Some(estimate) = self.estimate_copies(link, channel, files) else { return Ok(()) };
        let action = format!("the copy in peer `{}`", peer.name);
        Need { action, work: Work::Mirror, accuracy: Accuracy::About, estimate }.confirm_in(link, self.observer)
    }

    /// Adds and removes volumes, unless the peer refuses that. The mirror services then send the new ones, and
    /// `change` already applies to that transfer.
    pub fn change_volumes(self, name: &str, added: &[String], removed: &[String], change: Change) -> Result<Outcome> {
        if let Some(volume) = added.iter().find(|volume| removed.contains(volume)) {
            bail_as!(InvalidInput, "volume `{volume}` cannot be both added and removed; leave out one of them");
        }
        self.run(name, "change the volumes of", Scope::Primary, |side| {
            let (mirror, link) = (side.mirror.clone(), side.site.link()?);
            require_level(link, MEMBERSHIP_LEVEL, "that")?;
            let settings = change.apply_to(mirror.settings)?;
            let mut leaving = Vec::new();
            for volume in removed {
                let unknown = || ErrorKind::NotFound.error(format!("volume `{volume}` does not belong to it"));
                leaving.push(member_named(link, &mirror, volume)?.ok_or_else(unknown)?);
            }
            let files = self.lock_new_sources(link, &mirror, added)?;
            let mut joining = Vec::new();
            for file in &files {
                let member = member::added(&file.name, host::random::nonzero_u64()? as u32);
                Tag { mirror: mirror.id, member: member.clone() }.store(link, file.ino)?;
                joining.push(member);
            }
            // A tag that the record lacks has no effect, so a failure can leave it.
            side.change_members(&joining, &leaving)?;
            side.update(|mirror| change.store(mirror, settings))?;
            make_due(&mut side.site)
        })
    }

    /// Skips the volumes that belong to this mirror already, so that a command can be repeated.
    fn lock_new_sources(self, link: &mut Link, mirror: &Mirror, names: &[String]) -> Result<Vec<VolumeFile>> {
        let mut files = Vec::new();
        for name in std::collections::BTreeSet::from_iter(names) {
            let file = volumes::get_for_change(link, name)?;
            if Tag::of(link, file.ino)?.is_none_or(|tag| !tag.is_in(mirror)) {
                check_source(link, &file)?;
                files.push(file);
            }
        }
        if !files.is_empty() {
            let peer = peers::get(link, Some(&mirror.peer))?.paired()?;
            self.confirm_space(link, &peer, &files)?;
        }
        Ok(files)
    }

    /// Asks the peer about its space. Returns `None` if it does not tell, as with release 0.4.
    fn estimate_copies(self, link: &mut Link, mut channel: Channel, files: &[VolumeFile]) -> Option<Estimate> {
        let bytes = files.iter().map(|file| data_bytes(self.at, file)).sum::<Result<u64>>().ok()?;
        match channel.call(link, &Frame::QuerySpace { bytes }).ok()? {
            Frame::Space { needed, available } => Some(Estimate { needed, available }),
            _ => None,
        }
    }

    pub fn set(self, name: &str, change: Change) -> Result<Outcome> {
        self.run(name, "change", Scope::Primary, |side| {
            anyhow::ensure!(side.mirror.is_primary(), Refusal::NotPrimary);
            let old = side.mirror.settings;
            let settings = change.apply_to(old)?;
            side.update(|mirror| change.store(mirror, settings))?;
            side.site.report(|mirror| MirrorEvent::Set { mirror });
            // The copy learns the interval from a transfer, and would report the mirror as overdue until then.
            if settings.interval > old.interval { make_due(&mut side.site) } else { Ok(()) }
        })
    }

    pub fn sync(self, name: &str) -> Result<Outcome> {
        self.run(name, "sync", Scope::Primary, |side| {
            anyhow::ensure!(side.mirror.role != Role::Copy, Refusal::NotPrimary);
            ClusterSite::record(side, Side::sync)
        })
    }

    pub fn switch(self, name: &str) -> Result<Outcome> {
        self.run(name, "switch", Scope::Primary, |side| {
            side.switch().map_err(|error| match side.mirror.role {
                Role::HandingOver(_) => {
                    error.context("the volumes stay read-only here until the peer confirms that it has taken over")
                }
                _ => error,
            })
        })
    }

    /// For `as_is`, see [`Side::promote_as_is`].
    pub fn promote(self, name: &str, as_is: bool) -> Result<Outcome> {
        let (mut reverted_to, mut undo) = (None, None);
        let outcome = self.run(name, "promote", Scope::Local, |side| {
            undo = side.mirror.undo;
            let unfinished = if side.mirror.is_primary() { Vec::new() } else { side.mirror.names_of(&side.mirror.joining) };
            let was_promoting = side.site.attempt.is_promoting;
            mark_promotion(&mut side.site, side.mirror.role == Role::Copy)?;
            let result = if as_is { side.promote_as_is() } else { side.promote() };
            // A promotion is refused before it changes a volume.
            if result.as_ref().is_err_and(|error| error.is::<Refusal>()) {
                _ = mark_promotion(&mut side.site, was_promoting);
            }
            reverted_to = result?;
            for volume in unfinished {
                self.observer.warn(&format!(
                    "volume `{volume}` was being added or replaced. What has arrived of it is not part of the recovery point, and no \
                     longer belongs to the mirror"
                ));
            }
            // The promotion has happened, whatever this finds.
            side.site.find_defects().unwrap_or_default().iter().for_each(|defect| self.observer.warn(defect));
            make_due(&mut side.site)
        })?;
        Ok(Outcome { reverted_to, has_undone_failback: undo.is_some() && reverted_to == undo, ..outcome })
    }

    pub fn fail_back(self, name: &str) -> Result<Outcome> {
        self.run(name, "fail back", Scope::Local, |side| {
            side.fail_back()?;
            mark_promotion(&mut side.site, false)
        })
    }

    /// For `as_is`, see [`Side::release_as_is`].
    pub fn remove(self, name: &str, as_is: bool) -> Result<Outcome> {
        self.run(name, "remove", Scope::Local, |side| remove(side, as_is))
    }

    /// Clones the last complete point, and returns it with the names of the clones. Transfers continue meanwhile.
    pub fn test(self, name: &str, suffix: &str) -> Result<(Point, Vec<String>)> {
        let mut link = self.link()?;
        let ino = store::get(&mut link, name)?;
        let mirror = store::read(&mut link, name, ino)?;
        let incomplete = || classify(Refusal::NoCompletePoint.into());
        mirror.complete.ok_or_else(incomplete)?;
        // No snapshot is deleted under these locks, so the point that is complete afterwards stays.
        let mut index = Index::default();
        let files = index.lock(&mut link, &mirror, &mirror.volumes).map_err(classify)?;
        let latest = store::read(&mut link, name, ino)?;
        ensure_as!(
            Busy,
            latest.volumes == mirror.volumes,
            "the volumes of mirror `{name}` have just changed; try again"
        );
        let point = latest.complete.ok_or_else(incomplete)?;
        let names = Vec::from_iter(mirror.volumes.iter().map(|member| format!("{}-{suffix}", latest.name_of(member))));
        for (member, clone) in mirror.volumes.iter().zip(&names) {
            wire::volume::check_name(clone)?;
            let is_new = volumes::peek(&mut link, clone)?.is_none();
            ensure_as!(Exists, is_new, "volume `{clone}` already exists; delete it, or choose another --suffix");
            match index.inspect(self.engines, &mut link, &latest, member)? {
                Found::Member(found) if found.at(point).is_some() => {}
                _ => return Err(incomplete()),
            }
        }
        copies::find_defects(&mut link, &mut index, &latest)?.iter().for_each(|defect| self.observer.warn(defect));
        let listing = store::Listing::read_with_faults(&mut Leader::of(&link)?)?;
        if let Some(volume) = &listing.get(name)?.faulty_volume {
            self.observer.warn(&format!(
                "the copy of volume `{volume}` is damaged or cannot be read; see `pstorage volume info {volume}`"
            ));
        }
        for (file, clone) in files.iter().zip(&names) {
            let base = format!("{}@{}", file.name, snapshot_name(point.id));
            clones::clone(self.engines, &mut link, &base, clone, &|_, _| Ok(()), self.observer)?;
        }
        link.close().map(|()| (point, names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;

    #[test]
    fn a_change_keeps_what_it_does_not_name_and_a_rate_of_zero_removes_the_limit() {
        let old = Settings { interval: 60, rate: Some(1000) };
        let apply = |interval, rate| Change { interval, rate, is_paused: None }.apply_to(old).map_err(classify);
        assert_eq!(apply(None, None).unwrap(), old);
        assert_eq!(apply(Some(5), None).unwrap(), Settings { interval: 5, ..old });
        assert_eq!(apply(None, Some(9)).unwrap(), Settings { rate: Some(9), ..old });
        assert_eq!(apply(None, Some(0)).unwrap(), Settings { rate: None, ..old });
        for interval in [0, 367 * 86_400] {
            assert_refused(apply(Some(interval), None), ErrorKind::InvalidInput, "between a second and a year");
        }
    }

    #[test]
    fn a_refusal_gets_its_kind_and_keeps_its_context() {
        for (refusal, kind) in [
            (Refusal::NameTaken, ErrorKind::Exists),
            (Refusal::Unrelated("v".into()), ErrorKind::Exists),
            (Refusal::Changed("v".into()), ErrorKind::Busy),
            (Refusal::Unexpected, ErrorKind::Unsupported),
            (Refusal::BothPrimary, ErrorKind::InUse),
            (Refusal::Held, ErrorKind::InUse),
            (Refusal::NotPrimary, ErrorKind::InvalidInput),
            (Refusal::OutOfScope("v".into()), ErrorKind::InvalidInput),
        ] {
            let text = format!("peer refuses: {refusal}");
            assert_refused::<()>(Err(classify(anyhow::Error::new(refusal).context("peer refuses"))), kind, &text);
        }
        assert_refused::<()>(Err(classify(ErrorKind::NoSpace.error("full"))), ErrorKind::NoSpace, "full");
    }
}
