//! Runs the steps of a mirror's state machine in this cluster. Every change uses the one session that holds the mirror's lock.

use crate::channel::{Channel, POLL_INTERVAL, keep_session};
use crate::members::{self, Index, Tag};
use crate::peers::Peer;
use crate::properties::Properties;
use crate::store::{self, AttemptRecord, MirrorRecord};
use crate::{Local, copies, quota};
use anyhow::{Context, Result, ensure};
use mirror::{
    Attempt, Found, Frame, Mirror, Point, Refusal, Reply, Request, Role, Side, Site, Snapshot, Status, Transfer,
};
use session::error::ErrorKind;
use session::files;
use session::leader::Leader;
use session::link::Link;
use session::records::{Record, require_level};
use snapshot_stream::{Decoder, Header};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::InodeId;
use volume_admin::budget::reserve::{AtReserve, Reserve};
use volume_admin::snapshots::engine::Engine;
use volume_admin::snapshots::{self, mirrored, native};
use volume_admin::volumes::inventory::data_bytes;
use volume_admin::volumes::rewrite::Rewrite;
use volume_admin::volumes::{self, VolumeFile, attachment};
use wire::volume::VolumeEvent;
use wire::volume::attachment::AccessMode;
use wire::volume::mirrors::{ATTEMPT_XATTR, MEMBERSHIP_LEVEL, MirrorEvent, snapshot_name};

const NO_SESSION: &str = "the session has ended after an earlier failure";
/// A chunk server that is offline frees no space, and must not hold up a promotion.
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);
/// A joining volume advances even if the others take the whole interval.
const JOINING_TIME_MIN: Duration = Duration::from_secs(10);

/// The context of an error in the rollback of the volume with this name.
#[derive(Debug, thiserror::Error)]
#[error("cannot roll back volume `{0}`")]
pub(crate) struct RollbackFailed(String);

pub(crate) struct ClusterSite<'a> {
    pub local: Local<'a>,
    pub name: String,
    /// The file of the mirror.
    pub ino: InodeId,
    /// The record as it was last saved.
    pub stored: Mirror,
    pub attempt: Attempt,
    /// `None` while a copy is being written through it, and after that has failed.
    pub link: Option<Link>,
    pub channel: Option<Channel>,
    /// The name of the snapshots from [`Site::preserve`].
    pub preserved: Option<String>,
    pub index: Index,
    /// The peer whose request this session serves.
    pub sender: Option<Peer>,
    /// What the copies could not take over from the streams of this connection.
    pub defects: Vec<String>,
    /// The names of the sources of those streams, by member.
    announced_names: BTreeMap<String, String>,
    restore: u64,
    /// It limits the transfers of all volumes, but no rollback, without which the copy would be unusable.
    reserve: Reserve,
    /// Until when a rollback waits for the space of the snapshots that this session has deleted.
    trim_deadline: Instant,
    /// A reading of the leader's clock.
    clock: (u64, Instant),
}

impl<'a> ClusterSite<'a> {
    /// The link must hold the lock of the mirror.
    pub fn load(local: Local<'a>, mut link: Link, name: &str, ino: InodeId) -> Result<Side<ClusterSite<'a>>> {
        let summary = Leader::of(&link)?.mirror_summary()?;
        let mirror = store::read(&mut link, name, ino)?;
        let site = ClusterSite {
            local,
            name: name.into(),
            ino,
            stored: mirror.clone(),
            attempt: AttemptRecord::read_or_warn(&mut link, name, ino)?.unwrap_or_default(),
            reserve: Reserve::new(&link, AtReserve::Fail),
            link: Some(link),
            channel: None,
            preserved: None,
            index: Index::default(),
            sender: None,
            defects: Vec::new(),
            announced_names: BTreeMap::new(),
            trim_deadline: Instant::now(),
            restore: summary.restore,
            clock: (summary.now, Instant::now()),
        };
        Ok(Side::new(site, mirror))
    }

    pub fn link(&mut self) -> Result<&mut Link> {
        self.link.as_mut().context(NO_SESSION)
    }

    pub fn connections(&mut self) -> Result<(&mut Link, &mut Channel)> {
        self.link.as_mut().zip(self.channel.as_mut()).context(NO_SESSION)
    }

    /// The status that the mirror has once this session has released it.
    pub fn status(&self) -> Status {
        let (name, mirror, attempt) = (self.name.clone(), self.stored.clone(), self.attempt.clone());
        Status {
            name,
            is_held: mirror.is_held(self.restore),
            mirror,
            attempt,
            is_running: false,
            faulty_volume: None,
            now: self.now(),
        }
    }

    pub fn report(&mut self, event: impl FnOnce(String) -> MirrorEvent) {
        if let Some(link) = &mut self.link {
            link.report(VolumeEvent::Mirror(event(self.name.clone())));
        }
    }

    pub fn close(self) -> Result<()> {
        drop(self.channel);
        self.link.map_or(Ok(()), Link::close)
    }

    /// Returns the name and the file of a member's volume.
    pub fn find(&mut self, member: &str) -> Result<Option<(String, InodeId)>> {
        self.index.find(self.link.as_mut().context(NO_SESSION)?, &self.stored, member)
    }

    pub fn find_defects(&mut self) -> Result<Vec<String>> {
        copies::find_defects(self.link.as_mut().context(NO_SESSION)?, &mut self.index, &self.stored)
    }

    /// Creates the empty copy for a member's first stream.
    fn create_copy(&mut self, link: &mut Link, transfer: &Transfer, header: &Header) -> Result<()> {
        let wanted = self.stored.name_of(&transfer.volume);
        ensure!(header.base.is_none() && header.start == 0, Refusal::Changed(wanted.into()));
        let name = if volumes::peek(link, wanted)?.is_none() { wanted.into() } else { copies::spare_name(wanted)? };
        let mode = if transfer.is_exclusive { AccessMode::Exclusive } else { AccessMode::Shared };
        let tag = Tag { mirror: self.stored.id, member: transfer.volume.clone() };
        mirrored::create(link, &name, header, self.ino, &|link, file| {
            attachment::set_mode(link, file, mode).and_then(|()| tag.store(link, file.ino))
        })?;
        self.index.insert(&transfer.volume, &name);
        Ok(())
    }

    /// The copy gets its new name only with the next recovery point.
    fn adopt(&mut self, link: &mut Link, transfer: &Transfer, copy: &VolumeFile, source: Properties) -> Result<()> {
        self.defects.extend(source.apply(link, copy, self.local.observer)?);
        let (old, new) = (self.stored.name_of(&transfer.volume), source.name);
        if transfer.is_exclusive && !attachment::make_copy_exclusive(link, copy)? {
            self.defects.push(format!("the copy of volume `{old}` cannot become exclusive; stop its readers"));
        }
        wire::volume::check_name(&new)?;
        if old == new || self.is_in_scope(&new) {
            self.announced_names.insert(transfer.volume.clone(), new);
        } else {
            let refusal = Refusal::OutOfScope(new);
            self.defects.push(format!("the copy of volume `{old}` cannot follow its source's new name: {refusal}"));
        }
        Ok(())
    }

    /// The link is dropped after a failure.
    fn apply_stream(&mut self, mut link: Link, channel: &mut Channel, transfer: &Transfer) -> Result<()> {
        let Local { engines, observer, .. } = self.local;
        let name = self.stored.name_of(&transfer.volume).to_owned();
        let sender = self.sender.clone().ok_or(Refusal::Unexpected)?;
        // The sender may take long to find the changes.
        ensure!(channel.receive(|| keep_session(&mut link))? == Frame::Data, Refusal::Unexpected);
        let announced = channel.announced.take();
        let properties = channel.properties.take();
        let (decoder, header) = Decoder::new(channel)?;
        ensure!(is_acceptable(&header, transfer), Refusal::Changed(name));
        if self.index.find(&mut link, &self.stored, &transfer.volume)?.is_none() {
            if self.stored.joining.contains(&transfer.volume) {
                copies::check_room(&mut link, &name, announced.unwrap_or(0))?;
            }
            quota::charge(&mut link, &sender, &name, header.size, |link| self.create_copy(link, transfer, &header))?;
        }
        let mut file = self.index.lock(&mut link, &self.stored, std::slice::from_ref(&transfer.volume))?.remove(0);
        if header.size > file.size {
            let growth = header.size - file.size;
            quota::charge(&mut link, &sender, &name, growth, |link| mirrored::begin(link, &mut file, &header))?;
        }
        if let Some(properties) = properties {
            self.adopt(&mut link, transfer, &file, properties)?;
        }
        let present = if header.base.is_none() { data_bytes(self.local.at, &file).unwrap_or(0) } else { 0 };
        self.reserve.expect(file.layout, remaining_bytes(&header, announced, present));
        let link = mirrored::apply(engines, link, file.clone(), (decoder, header), &mut self.reserve, observer);
        mirrored::unlock(self.link.insert(link.with_context(|| format!("cannot receive volume `{name}`"))?), file.ino)
    }

    /// Holds the change locks of some volumes for one step only, so that a long transfer delays no command.
    pub fn with_locked(
        &mut self,
        names: &[String],
        step: impl FnOnce(&mut Link, &[VolumeFile]) -> Result<()>,
    ) -> Result<()> {
        let link = self.link.as_mut().context(NO_SESSION)?;
        let files = self.index.lock(link, &self.stored, names)?;
        let result = step(link, &files);
        // The step may have deleted a volume.
        let unless_deleted = |e| if ErrorKind::of(&e) == ErrorKind::NotFound { Ok(()) } else { Err(e) };
        result.and(files.iter().try_for_each(|file| mirrored::unlock(link, file.ino).or_else(unless_deleted)))
    }
}

impl Site for ClusterSite<'_> {
    type Error = anyhow::Error;

    fn restore(&self) -> u64 {
        self.restore
    }

    fn now(&self) -> u64 {
        self.clock.0 + self.clock.1.elapsed().as_secs()
    }

    fn random(&mut self) -> Result<u64> {
        Ok(host::random::nonzero_u64()?)
    }

    fn save(&mut self, mirror: &Mirror) -> Result<()> {
        let ino = self.ino;
        if !self.stored.has_changed_members() {
            store::check_level(self.link()?, mirror)?;
        }
        MirrorRecord::write(self.link()?, ino, mirror)?;
        let old = std::mem::replace(&mut self.stored, mirror.clone());
        if mirror.volumes != old.volumes || mirror.joining != old.joining {
            self.report(|mirror| MirrorEvent::Set { mirror });
        }
        if mirror.is_primary() && mirror.generation != old.generation {
            self.report(|mirror| MirrorEvent::Promoted { mirror });
            self.attempt = Attempt::default();
            files::set_xattr(self.link()?, ino, ATTEMPT_XATTR, None)?;
        } else if mirror.role == Role::Copy && old.generation.is_some() && mirror.generation != old.generation {
            self.report(|mirror| MirrorEvent::Demoted { mirror });
        }
        Ok(())
    }

    fn inspect(&mut self, volume: &str) -> Result<Found> {
        self.index.inspect(self.local.engines, self.link.as_mut().context(NO_SESSION)?, &self.stored, volume)
    }

    fn set_read_only(&mut self, volume: &str, is_read_only: bool) -> Result<()> {
        let mirror = self.ino;
        self.with_locked(&[volume.into()], |link, files| match is_read_only {
            true => mirrored::make_read_only(link, &files[0], mirror),
            false => volumes::change_marks(link, files[0].ino, |marks| marks.mirror = None),
        })
    }

    fn take(&mut self, volumes: &[String], point: Point) -> Result<()> {
        let engines = self.local.engines;
        let uuid = |random| Snapshot::uuid_in(point.id, random as u64);
        self.with_locked(volumes, |link, files| {
            let names = Vec::from_iter(files.iter().map(|file| format!("{}@{}", file.name, snapshot_name(point.id))));
            let names = Vec::from_iter(names.iter().map(String::as_str));
            snapshots::take_with_uuids(engines, link, &names, Some(Engine::Native), &uuid).map(drop)
        })
    }

    fn preserve(&mut self, volumes: &[String]) -> Result<()> {
        // The leader never drops a snapshot whose name has this form.
        let name = format!("unsent-{}-{:04x}", terminal::units::compact_utc(self.now()), self.random()? as u16);
        let engines = self.local.engines;
        self.with_locked(volumes, |link, files| mirrored::keep(engines, link, files, &name))?;
        self.preserved = Some(name);
        Ok(())
    }

    fn delete_snapshot(&mut self, volume: &str, uuid: u128) -> Result<()> {
        // In a primary, the reader is usually a sender that has just been fenced or killed.
        let is_primary = self.stored.is_primary();
        let result = self.with_locked(&[volume.into()], |link, files| {
            let mut all = native::list(link, files[0].ino)?.snapshots.into_iter();
            let found = all.find(|listed| {
                listed.snapshot.uuid == uuid && !listed.snapshot.is_deleted && (is_primary || !listed.is_open)
            });
            let Some(listed) = found else { return Ok(()) };
            let (ino, snapshot) = (files[0].ino, native::operations::describe(listed.snapshot));
            if !is_primary && Rewrite::of(link, ino)?.is_some_and(|rewrite| rewrite.depends_on(&snapshot)) {
                // The partial stream is given up together with its base. The copy stays incomplete until its next rollback.
                Rewrite::Import.record(link, ino)?;
            }
            native::operations::delete(link, ino, &snapshot)
        });
        self.trim_deadline = Instant::now() + TRIM_TIMEOUT;
        result.or_else(|e| if ErrorKind::of(&e) == ErrorKind::InUse { Ok(()) } else { Err(e) })
    }

    fn revert(&mut self, volume: &str, uuid: Option<u128>) -> Result<()> {
        let Local { engines, observer, .. } = self.local;
        let mut link = self.link.take().context(NO_SESSION)?;
        let file = self.index.lock(&mut link, &self.stored, &[volume.into()])?.remove(0);
        while Instant::now() < self.trim_deadline && native::list(&mut link, file.ino)?.is_trimming {
            link.sleep(POLL_INTERVAL)?;
        }
        let link = match uuid {
            Some(uuid) => mirrored::revert(engines, link, file.clone(), uuid, observer),
            None => mirrored::abandon_content(engines, link, &file),
        };
        mirrored::unlock(self.link.insert(link.with_context(|| RollbackFailed(file.name.clone()))?), file.ino)
    }

    fn receive(&mut self, transfer: &Transfer) -> Result<()> {
        let (link, mut channel) = self.link.take().zip(self.channel.take()).context(NO_SESSION)?;
        let result = self.apply_stream(link, &mut channel, transfer);
        self.channel = Some(channel);
        result
    }

    fn call(&mut self, request: Request) -> Result<Reply> {
        self.call_peer(request)
    }

    fn send(&mut self, transfer: Transfer) -> Result<()> {
        self.send_stream(transfer, None).map(drop)
    }

    fn send_until_due(&mut self, transfer: Transfer) -> Result<bool> {
        let due = self.stored.complete.map_or(0, |point| point.time.saturating_add(self.stored.settings.interval));
        let rest = Duration::from_secs(due.saturating_sub(self.now()));
        self.send_stream(transfer, Some(Instant::now() + rest.max(JOINING_TIME_MIN)))
    }

    fn check_changeable(&mut self) -> Result<()> {
        store::check_changeable(self.link()?)
    }

    fn is_in_scope(&self, name: &str) -> bool {
        self.sender.as_ref().is_some_and(|peer| mirror::is_in_scope(&peer.volumes, name))
    }

    fn member_in_slot(&mut self, member: &str) -> Result<Option<String>> {
        self.index.member_in_slot(self.link.as_mut().context(NO_SESSION)?, &self.stored, member)
    }

    fn source_names(&mut self) -> Result<BTreeMap<String, String>> {
        let mut names = std::mem::take(&mut self.announced_names);
        if self.stored.is_primary() {
            for member in Vec::from_iter(self.stored.all_members().cloned()) {
                names.extend(self.find(&member)?.map(|(name, _)| (member, name)));
            }
        }
        names.retain(|member, name| self.stored.name_of(member) != name);
        // Below that level, the mirror continues under the earlier names.
        if !names.is_empty() && require_level(self.link()?, MEMBERSHIP_LEVEL, "a new name").is_err() {
            names.clear();
        }
        Ok(names)
    }

    fn rename_copies(&mut self) -> Result<()> {
        // A name must not hold up a promotion. The status reports it.
        if let Err(e) = self.apply_names() {
            self.local
                .observer
                .warn(&format!("the copies of mirror `{}` may keep their earlier names: {e:#}", self.name));
        }
        Ok(())
    }

    fn dismiss(&mut self, member: &str) -> Result<()> {
        self.release(member)
    }
}

/// Estimates the data that a stream adds to a copy. For a full stream, the sender announces the data of the whole volume, of which
/// the copy has `present` bytes.
fn remaining_bytes(header: &Header, announced: Option<u64>, present: u64) -> u64 {
    let rest = header.size.saturating_sub(header.start);
    announced.and_then(|bytes| bytes.checked_sub(present)).map_or(rest, |bytes| bytes.min(rest))
}

/// Whether a stream is intact, and is the one that its request has announced. The state machine has checked only the request.
fn is_acceptable(header: &Header, transfer: &Transfer) -> bool {
    (header.uuid, header.start) == (transfer.snapshot, transfer.offset)
        && header.base.as_ref().map(|(uuid, _)| *uuid) == transfer.base
        && header.name == members::name_of(header.uuid)
        && !header.is_damaged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_takes_only_the_intact_stream_that_was_announced() {
        let uuid = Snapshot::uuid_in(2, 9);
        let base = Snapshot::uuid_in(1, 9);
        let transfer =
            Transfer { volume: "v".into(), snapshot: uuid, base: Some(base), offset: 4096, is_exclusive: false };
        let header = Header {
            uuid,
            name: snapshot_name(2),
            size: 1 << 20,
            created: 0,
            base: Some((base, snapshot_name(1))),
            start: 4096,
            encryption: None,
            is_damaged: false,
            has_damaged_base: false,
        };
        assert!(is_acceptable(&header, &transfer));
        assert_eq!(remaining_bytes(&header, Some(9000), 4096), 9000 - 4096);
        assert_eq!(remaining_bytes(&header, None, 4096), (1 << 20) - 4096);
        for other in [
            Header { uuid: uuid + 1, ..header.clone() },
            Header { name: snapshot_name(3), ..header.clone() },
            Header { base: None, ..header.clone() },
            Header { base: Some((base + 1, snapshot_name(1))), ..header.clone() },
            Header { start: 0, ..header.clone() },
            Header { is_damaged: true, ..header.clone() },
        ] {
            assert!(!is_acceptable(&other, &transfer), "{other:?}");
        }
    }
}
