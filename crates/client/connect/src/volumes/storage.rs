//! Drives [`Volumes`] with a link's client, so that a protocol server can use the cluster's volumes.

use super::attachment;
use super::decryption::{Call, Decryption, FIRST_DECRYPTION_TICKET};
use crate::link::Link;
use crate::snapshots::devices::Devices;
use crate::snapshots::router::Router;
use block::{Access, Backend, DirtyBitmaps, Event, Handle, Interruption, Request, Tag, User};
use csnap_store::StoreId;
use gateway::{LocalFiles, Storage};
use host::node::Effects;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;
use types::Nanos;
use volume::{FIRST_SNAPSHOT_NUMBER, FIRST_TICKET, Identity, Snapshots, Volumes};
use wire::volume::VolumeEvent;
use wire::volume::attachment::WriterId;

/// The cluster's volumes, their clones, and under the names `VOLUME@NAME` their snapshots.
pub struct ClusterStorage {
    link: Link,
    client: csnap::Client<Devices>,
    /// A name that no native snapshot has is passed on to `client`.
    native: Snapshots,
    /// Started with the first call to a snapshot server.
    router: Option<Router>,
    sessions_lost: u64,
    decryption: Decryption,
    /// Whether encrypted volumes are opened as their cipher text.
    is_raw: bool,
}

impl ClusterStorage {
    pub fn new(mut link: Link) -> ClusterStorage {
        volume::configure(link.event_loop().node_mut());
        let description = format!("process {} on {}", std::process::id(), crate::host_name());
        // A link can be used for several of these in turn, and each takes less than a number per microsecond.
        let first_number = host::clock::now().0 / 1000;
        let mut devices = Devices::new(link.cluster, link.me);
        devices.volumes.set_identity(Some(attachment::identity(&link)));
        let client = csnap::Client::new(devices, description, first_number, csnap::Rules::ALL);
        let (native, waker) = (Snapshots::new(link.cluster), link.event_loop().stop_handle());
        let decryption = Decryption::new(link.cluster, Arc::new(move || waker.wake()));
        ClusterStorage { native, link, client, router: None, sessions_lost: 0, decryption, is_raw: false }
    }

    /// Serves what is stored, which for an encrypted volume is cipher text. It needs no key.
    pub fn raw(link: Link) -> ClusterStorage {
        ClusterStorage { is_raw: true, ..ClusterStorage::new(link) }
    }

    /// Serves local files or shared disks instead of the cluster's volumes. With `store`, they are that store's origin.
    pub fn with_files(link: Link, files: LocalFiles, store: Option<StoreId>) -> io::Result<ClusterStorage> {
        let mut storage = ClusterStorage::raw(link);
        storage.watch(files.as_fd())?;
        storage.client.files().local = Some((files, store));
        Ok(storage)
    }

    /// Replaces the node's name as the owner of exclusive volumes, and this process as the writer behind [`Backend::open`].
    pub fn with_owner(mut self, owner: Option<String>, own: Option<WriterId>) -> ClusterStorage {
        let default = attachment::identity(&self.link);
        let (owner, own) = (owner.unwrap_or(default.owner.clone()), own.unwrap_or(default.own.clone()));
        self.volumes().set_identity(Some(Identity { owner, own, ..default }));
        self
    }

    /// Makes no claims. The link must have passed [`attachment::allow_maintenance`] for the volumes that it writes.
    pub fn for_maintenance(mut self) -> ClusterStorage {
        self.volumes().set_identity(None);
        self
    }

    /// Gives access to the link for other operations.
    pub fn link(&mut self) -> &mut Link {
        &mut self.link
    }

    pub fn volumes(&mut self) -> &mut Volumes {
        &mut self.client.files().volumes
    }

    /// Makes reads from a clone copy their chunks into it.
    pub fn copy_on_read(&mut self) {
        self.client.copy_on_read();
    }

    /// Makes writes fail on a full snapshot store, whatever its policy.
    pub fn keep_snapshots(&mut self) {
        self.client.keep_snapshots();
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
        let (now, mut fx, mut has_submitted) = (event_loop.now(), Effects::default(), false);
        let others = self.native.take_operations().chain(self.decryption.take_operations());
        for (ticket, op) in self.client.files().take_operations(now).chain(others) {
            event_loop.node_mut().submit(now, ticket, op, &mut fx);
            has_submitted = true;
        }
        if has_submitted {
            event_loop.apply(fx);
            event_loop.settle().map_err(io::Error::other)?;
        }
        Ok(now)
    }

    fn collect_results(&mut self) {
        self.link.collect_results();
        for event in self.link.event_loop().node_mut().events() {
            self.sessions_lost += u64::from(event == client::Event::SessionLost);
            self.client.files().on_client_event(&event);
            self.native.on_client_event(&event);
        }
        for (ticket, result) in self.link.volume_results.drain(..) {
            match ticket > FIRST_TICKET + FIRST_SNAPSHOT_NUMBER {
                _ if ticket > FIRST_DECRYPTION_TICKET => self.decryption.on_finished(ticket, result),
                true => self.native.on_finished(ticket, result),
                false => self.client.files().on_finished(ticket, result),
            }
        }
        for (tag, name) in self.native.take_unknown() {
            self.client.open(tag, &name, Access::ReadOnly);
        }
        for (volume, reason) in self.volumes().take_refusals() {
            self.link.report(VolumeEvent::WriterRefused { volume, reason });
        }
        self.pass_down();
        self.client.files().collect_local_results();
        self.client.advance();
    }

    fn open_as(&mut self, tag: Tag, name: &str, access: Access, user: Option<User>) {
        let adopted = self.volumes().adopted(name);
        match self.is_raw {
            true => self.call(Call::Open(tag, name.into(), access, user)),
            false => self.decryption.open(tag, name, access, user, adopted),
        }
    }

    fn pass_down(&mut self) {
        while let Some(call) = self.decryption.next_call() {
            self.call(call);
        }
    }

    fn call(&mut self, call: Call) {
        match call {
            Call::Open(tag, name, access, None) => self.backend_for(&name).open(tag, &name, access),
            Call::Open(tag, name, access, Some(user)) => self.backend_for(&name).open_for(tag, &name, access, user),
            Call::Submit(tag, handle, request) => self.owner(handle).submit(tag, handle, request),
            Call::Close(handle) => self.owner(handle).close(handle),
        }
    }

    fn may_be_native(&mut self, name: &str) -> bool {
        csnap::split_name(name).is_some() && self.client.files().local.is_none()
    }

    /// Returns the backend that is asked first for this name.
    fn backend_for(&mut self, name: &str) -> &mut dyn Backend {
        if self.may_be_native(name) { &mut self.native } else { &mut self.client }
    }

    fn owner(&mut self, handle: Handle) -> &mut dyn Backend {
        if self.native.has_handle(handle) { &mut self.native } else { &mut self.client }
    }

    /// Sends the calls to snapshot servers and handles their answers. Returns how long the next wait may be.
    fn exchange_calls(&mut self) -> io::Result<Duration> {
        if self.router.is_none() && self.client.awaited_stores().next().is_some() {
            let router = Router::start(&self.link).map_err(|e| io::Error::other(format!("{e:#}")))?;
            self.watch(router.as_fd())?;
            self.router = Some(router);
        }
        self.router.as_mut().map_or(Ok(Duration::MAX), |router| router.exchange(&mut self.client))
    }
}

impl Backend for ClusterStorage {
    fn list(&mut self, tag: Tag) {
        self.client.list(tag);
    }
    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.open_as(tag, name, access, None);
    }
    fn open_for(&mut self, tag: Tag, name: &str, access: Access, user: User) {
        self.open_as(tag, name, access, Some(user));
    }
    fn allows_more_handles(&mut self, handle: Handle) -> bool {
        self.volumes().allows_more_handles(handle)
    }
    fn interrupt(&mut self, handle: Handle, cause: Interruption) {
        // The snapshot client then closes the handle again, which has no effect.
        self.volumes().interrupt(handle, cause);
        self.close(handle);
    }
    fn access(&self, name: &str) -> Access {
        self.client.access(name)
    }
    fn dirty_bitmaps(&mut self, name: &str) -> Option<&mut dyn DirtyBitmaps> {
        if self.may_be_native(name) { Some(&mut self.native) } else { None }
    }
    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        match self.decryption.submit(tag, handle, request) {
            Some(request) => self.owner(handle).submit(tag, handle, request),
            None => self.pass_down(),
        }
    }
    fn close(&mut self, handle: Handle) {
        self.decryption.on_closed(handle);
        self.owner(handle).close(handle);
    }
    fn take_events(&mut self, events: &mut Vec<Event>) {
        let first = events.len();
        self.client.take_events(events);
        self.native.take_events(events);
        self.decryption.intercept(events, first);
        for event in &mut events[first..] {
            // The snapshot client needs the id of the file, so the identity is put in above it.
            if let Event::Opened { result: Ok((_, info)), .. } = event {
                info.id = self.volumes().identity(info.id);
            }
        }
        self.pass_down();
        self.decryption.take_events(events);
    }
    fn is_idle(&self) -> bool {
        self.client.is_idle() && self.native.is_idle() && self.decryption.is_idle()
    }
}

impl Storage for ClusterStorage {
    fn watch(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.link.event_loop().watch(fd)
    }

    fn wait(&mut self, limit: Duration) -> io::Result<()> {
        // A blocking call on the link may have received results, and the end of the session must be seen before anything
        // more is submitted.
        self.collect_results();
        let limit = limit.min(self.exchange_calls()?);
        let now = self.submit_operations()?;
        self.collect_results();
        let until_due = Duration::from_nanos(self.client.files().deadline().since(now).0);
        let has_output = self.client.has_output() || self.native.has_output() || self.decryption.has_output();
        let limit = if has_output { Duration::ZERO } else { limit.min(until_due) };
        self.link.event_loop().turn(Some(limit)).map_err(io::Error::other)?;
        self.collect_results();
        Ok(())
    }
}
