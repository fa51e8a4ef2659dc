//! The backend below all layers: the cluster's volumes, or local files.

use block::{Access, Backend, Event, Handle, Request, Tag};
use client::{ClientAnswer, ClientError, ClientOp};
use gateway::{LocalFiles, Storage};
use std::time::Duration;
use types::snapshots::StoreId;
use types::{ClusterId, Incarnation, Nanos};
use volume::stores::{Files, Marks, OriginName, Remarked};
use volume::{Owner, Volumes};

pub struct Devices {
    pub(crate) volumes: Volumes,
    /// The origins of the snapshots that were opened by name.
    readers: Volumes,
    /// The origins of the snapshots that clones read from.
    bases: Volumes,
    /// Replaces the volumes. It has one file, which is the origin of the store if there is one.
    pub(crate) local: Option<(LocalFiles, Option<StoreId>)>,
    pub(crate) logs_failures: bool,
}

impl Devices {
    pub(crate) fn new(cluster: ClusterId, me: Incarnation) -> Devices {
        let readers = Volumes::for_snapshot_readers(cluster, me);
        let bases = Volumes::for_bases(cluster, me);
        Devices { volumes: Volumes::new(cluster, me), readers, bases, local: None, logs_failures: true }
    }

    fn all(&mut self) -> [&mut Volumes; 3] {
        [&mut self.volumes, &mut self.readers, &mut self.bases]
    }

    fn named(&mut self) -> &mut dyn Backend {
        self.local.as_mut().map_or(&mut self.volumes, |(files, _)| files)
    }

    fn owner(&mut self, handle: Handle) -> &mut dyn Backend {
        match Owner::of_handle(handle) {
            Some(Owner::Bases) => &mut self.bases,
            Some(Owner::SnapshotReaders) => &mut self.readers,
            _ => self.named(),
        }
    }

    pub(crate) fn take_operations(&mut self, now: Nanos) -> impl Iterator<Item = (u64, ClientOp)> {
        self.volumes
            .take_operations(now)
            .chain(self.readers.take_operations(now))
            .chain(self.bases.take_operations(now))
    }

    pub(crate) fn deadline(&self) -> Nanos {
        self.volumes.deadline().min(self.readers.deadline()).min(self.bases.deadline())
    }

    pub(crate) fn on_client_event(&mut self, event: &client::Event) {
        self.all().into_iter().for_each(|volumes| volumes.on_client_event(event));
    }

    pub(crate) fn on_finished(&mut self, owner: Owner, ticket: u64, result: Result<ClientAnswer, ClientError>) {
        match owner {
            Owner::Volumes => self.volumes.on_finished(ticket, result),
            Owner::SnapshotReaders => self.readers.on_finished(ticket, result),
            Owner::Bases => self.bases.on_finished(ticket, result),
            // An earlier stack on this link had that layer.
            Owner::Snapshots | Owner::Encryption => {}
        }
    }

    pub(crate) fn collect_local_results(&mut self) {
        let logs_failures = self.logs_failures;
        for line in self.all().into_iter().flat_map(Volumes::take_log) {
            match logs_failures {
                true => tracing::warn!("{line}"),
                false => tracing::debug!("{line}"),
            }
        }
        if let Some(Err(e)) = self.local.as_mut().map(|(files, _)| files.wait(Duration::ZERO)) {
            tracing::warn!("cannot wait for local I/O: {e}");
        }
    }
}

impl Backend for Devices {
    fn list(&mut self, tag: Tag) {
        self.named().list(tag);
    }
    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.named().open(tag, name, access);
    }
    fn open_for(&mut self, tag: Tag, name: &str, access: Access, user: block::User) {
        self.named().open_for(tag, name, access, user);
    }
    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        self.owner(handle).submit(tag, handle, request);
    }
    fn close(&mut self, handle: Handle) {
        self.owner(handle).close(handle);
    }
    fn take_events(&mut self, events: &mut Vec<Event>) {
        self.named().take_events(events);
        self.readers.take_events(events);
        self.bases.take_events(events);
    }
    fn is_idle(&self) -> bool {
        [&self.volumes, &self.readers, &self.bases].into_iter().all(Volumes::is_idle)
            && self.local.as_ref().is_none_or(|(files, _)| files.is_idle())
    }
}

impl Files for Devices {
    fn open_origin(&mut self, tag: Tag, name: &OriginName) {
        match (name, &mut self.local) {
            (OriginName::Volume(name), Some((files, _))) => files.open(tag, name, Access::ReadOnly),
            (OriginName::Volume(name), None) => self.readers.open(tag, name, Access::ReadOnly),
            (OriginName::Device(id), _) => self.bases.open_device(tag, *id),
        }
    }

    fn file(&self, handle: Handle) -> Option<(u64, Marks)> {
        if let Some((_, origin)) = self.local {
            return Some((0, Marks { origin, clone: None }));
        }
        let (number, marks) =
            [&self.volumes, &self.readers, &self.bases].into_iter().find_map(|set| set.marks(handle))?;
        Some((
            number,
            Marks { origin: marks.origin.map(StoreId), clone: marks.clone.map(|(store, id)| (StoreId(store), id)) },
        ))
    }

    fn take_remarked(&mut self) -> Option<Remarked> {
        let (file, requests) = self.all().into_iter().find_map(Volumes::take_remarked)?;
        Some(Remarked { file, requests })
    }
}
