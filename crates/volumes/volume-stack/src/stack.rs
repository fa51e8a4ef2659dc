//! Drives the layers with a link's client, so that a protocol server can use the cluster's volumes.

use crate::damage_warnings::DamageWarnings;
use crate::encryption::Encryption;
use crate::layer::{Layer, Open, StoreOption};
use crate::snapshot_views::SnapshotViews;
use crate::{Devices, Plug, identity};
use block::{Access, Backend, DirtyBitmaps, Event, Handle, Interruption, Request, Tag, User};
use gateway::{LocalFiles, Storage};
use host::node::Effects;
use host::run_queue::RunQueue;
use session::link::Link;
use session::rediscovery::ClientRediscovery;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;
use types::snapshots::StoreId;
use types::{Nanos, NodeId};
use volume::{Batching, Identity, LoadMeter, Owner, Volumes};
use wire::volume::VolumeEvent;
use wire::volume::attachment::WriterId;
use wire::volume::status::{REPORTED_VOLUMES_MAX, StatusRequest};

/// The cluster's volumes, their clones, and under the names `VOLUME@NAME` their snapshots.
pub struct VolumeStack {
    link: Link,
    top: Box<dyn Layer>,
    sessions_lost: u64,
    /// It is above all layers, so that it counts neither more requests nor less time than the guest does.
    meter: LoadMeter,
    batching: Batching,
    run_queue: RunQueue,
    damage_warnings: Option<DamageWarnings>,
    rediscovery: ClientRediscovery,
}

impl VolumeStack {
    pub fn new(link: Link, plug: Plug) -> VolumeStack {
        let mut stack = VolumeStack::raw(link, plug);
        let waker = stack.link.event_loop().stop_handle();
        let top = Box::new(Encryption::new(stack.link.cluster, Arc::new(move || waker.wake()), stack.top));
        VolumeStack { top, ..stack }
    }

    /// Serves what is stored, which for an encrypted volume is cipher text. It needs no key.
    pub fn raw(link: Link, plug: Plug) -> VolumeStack {
        let stack = VolumeStack::lowest_layer(link, plug);
        VolumeStack { top: Box::new(SnapshotViews::new(stack.link.cluster, stack.top)), ..stack }
    }

    /// Serves local files or shared disks instead of the cluster's volumes. With `store`, they are that store's origin.
    pub fn with_files(link: Link, plug: Plug, files: LocalFiles, store: Option<StoreId>) -> io::Result<VolumeStack> {
        let mut stack = VolumeStack::lowest_layer(link, plug);
        stack.watch(files.as_fd())?;
        stack.top.devices().local = Some((files, store));
        Ok(stack)
    }

    fn lowest_layer(mut link: Link, plug: Plug) -> VolumeStack {
        volume::configure(link.event_loop().node_mut());
        let mut devices = Devices::new(link.cluster, link.me);
        devices.volumes.set_identity(Some(identity(&link)));
        let rediscovery = ClientRediscovery::of(&link);
        VolumeStack {
            link,
            top: plug(devices),
            sessions_lost: 0,
            meter: LoadMeter::default(),
            batching: Batching::default(),
            run_queue: RunQueue::default(),
            damage_warnings: None,
            rediscovery,
        }
    }

    /// Replaces the node's name as the owner of exclusive volumes, and this process as the writer behind [`Backend::open`].
    pub fn with_owner(mut self, owner: Option<String>, own: Option<WriterId>) -> VolumeStack {
        let default = identity(&self.link);
        let owner = owner.unwrap_or(default.owner.clone());
        let own = own.unwrap_or(default.own.clone());
        self.volumes().set_identity(Some(Identity { owner, own, ..default }));
        self
    }

    /// Makes no claims. The link must hold the maintenance lock of the exclusive volumes that it writes.
    pub fn for_maintenance(mut self) -> VolumeStack {
        self.volumes().set_identity(None);
        self
    }

    /// Logs failed requests only at the debug level, for a command that reports the failure itself.
    pub fn without_failure_log(mut self) -> VolumeStack {
        self.top.devices().logs_failures = false;
        self
    }

    /// Logs a warning whenever a damaged volume is opened.
    pub fn with_damage_warnings(self) -> VolumeStack {
        VolumeStack { damage_warnings: Some(DamageWarnings::default()), ..self }
    }

    /// Gives access to the link for other operations.
    pub fn link(&mut self) -> &mut Link {
        &mut self.link
    }

    pub fn volumes(&mut self) -> &mut Volumes {
        &mut self.top.devices().volumes
    }

    pub fn set_store_option(&mut self, option: StoreOption) {
        self.top.set_store_option(option);
    }

    /// How often the session has ended, and with it all locks.
    pub fn sessions_lost(&self) -> u64 {
        self.sessions_lost
    }

    pub fn into_link(self) -> Link {
        self.link
    }

    fn submit_operations(&mut self) -> io::Result<Nanos> {
        let event_loop = self.link.event_loop();
        let now = event_loop.now();
        let mut effects = Effects::default();
        let mut has_submitted = false;
        self.top.take_operations(now, &mut |ticket, op| {
            event_loop.node_mut().submit(now, ticket, op, &mut effects);
            has_submitted = true;
        });
        if has_submitted {
            event_loop.apply(effects);
            event_loop.settle().map_err(io::Error::other)?;
        }
        Ok(now)
    }

    /// The connection drops the report if the leader's release does not know it.
    fn report_load(&mut self, now: Nanos) {
        let mut loads = self.meter.take_report(now);
        loads.iter_mut().for_each(|(ino, load)| load.is_limited = self.volumes().take_limited(*ino));
        let event_loop = self.link.event_loop();
        if event_loop.node().attached() {
            let leader = NodeId::Mds(event_loop.node().presumed_leader());
            let reports = loads.chunks(REPORTED_VOLUMES_MAX).map(|part| StatusRequest::ReportLoad(part.into()));
            event_loop
                .apply(Effects { send: reports.map(|report| (leader, report.into())).collect(), ..Effects::default() });
        }
    }

    fn collect_results(&mut self) {
        for event in self.link.event_loop().node_mut().events() {
            self.sessions_lost += u64::from(event == client::Event::SessionLost);
            self.top.on_client_event(&event);
        }
        for (ticket, result) in self.link.take_other_results() {
            if let Some(owner) = Owner::of_ticket(ticket) {
                self.top.on_finished(owner, ticket, result);
            }
        }
        for (volume, reason) in self.volumes().take_refusals() {
            self.link.report(VolumeEvent::WriterRefused { volume, reason });
        }
        if let Some(warnings) = &mut self.damage_warnings {
            warnings.collect(&mut self.link);
        }
        self.top.advance();
    }
}

impl Backend for VolumeStack {
    fn list(&mut self, tag: Tag) {
        self.top.devices().list(tag);
    }
    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.top.open(Open { tag, name, access, user: None });
    }
    fn open_for(&mut self, tag: Tag, name: &str, access: Access, user: User) {
        self.top.open(Open { tag, name, access, user: Some(user) });
    }
    fn allows_more_handles(&mut self, handle: Handle) -> bool {
        self.volumes().allows_more_handles(handle)
    }
    fn interrupt(&mut self, handle: Handle, cause: Interruption) {
        // The layers then close the handle again, which has no effect on the volume.
        self.volumes().interrupt(handle, cause);
        self.close(handle);
    }
    fn access(&self, name: &str) -> Access {
        if volume::split_name(name).is_some() { Access::ReadOnly } else { Access::ReadWrite }
    }
    fn dirty_bitmaps(&mut self, name: &str) -> Option<&mut dyn DirtyBitmaps> {
        self.top.dirty_bitmaps(name)
    }
    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        if let Some(measured) = self.meter.on_submitted(self.link.event_loop().now(), tag, handle, &request) {
            self.batching.on_submitted(measured);
        }
        self.top.submit(tag, handle, request);
    }
    fn close(&mut self, handle: Handle) {
        self.meter.on_closed(handle);
        self.top.close(handle);
    }
    fn take_events(&mut self, events: &mut Vec<Event>) {
        let first = events.len();
        self.top.take_events(events);
        let mut now = None;
        for event in &mut events[first..] {
            match event {
                Event::Opened { result: Ok((handle, info)), .. } => {
                    if let Some(ino) = self.volumes().file_of(info.id) {
                        self.meter.on_opened(*handle, ino);
                        if let Some(warnings) = &mut self.damage_warnings {
                            let name = self.top.devices().volumes.name_of(ino).unwrap_or_default();
                            warnings.on_opened(&mut self.link, ino, name);
                        }
                    }
                    // The layers need the id of the file, so the identity that users see is put in above them.
                    info.id = self.volumes().identity(info.id);
                }
                Event::Completed { tag, result } => {
                    let now = *now.get_or_insert_with(|| self.link.event_loop().now());
                    if let Some((measured, latency)) = self.meter.on_completed(now, *tag, result.is_ok()) {
                        self.batching.on_completed(now, measured, latency);
                    }
                }
                _ => {}
            }
        }
    }
    fn is_idle(&self) -> bool {
        self.top.is_idle()
    }
}

impl Storage for VolumeStack {
    fn watch(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.link.event_loop().watch(fd)
    }

    fn wait(&mut self, limit: Duration) -> io::Result<()> {
        // A blocking call on the link may have received results, and the end of the session must be seen before anything
        // more is submitted.
        self.collect_results();
        let limit = limit.min(self.top.exchange_calls(&mut self.link)?);
        let now = self.submit_operations()?;
        self.collect_results();
        if now >= self.meter.deadline() {
            self.report_load(now);
        }
        self.rediscovery.tick(self.link.event_loop());
        let until_due = Duration::from_nanos(self.top.devices().deadline().min(self.meter.deadline()).since(now).0);
        let limit = if self.top.has_output() { Duration::ZERO } else { limit.min(until_due) };
        if !limit.is_zero()
            && let Some(pause) = self.batching.pause(now, || self.run_queue.has_spare_cpu())
        {
            std::thread::sleep(Duration::from_nanos(pause.0));
        }
        self.link.event_loop().turn(Some(limit)).map_err(io::Error::other)?;
        self.collect_results();
        Ok(())
    }
}
