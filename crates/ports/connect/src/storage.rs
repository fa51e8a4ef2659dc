//! Drives [`Volumes`] with a link's client, so that a protocol server can use the cluster's volumes.

use crate::link::Link;
use block::{Access, Backend, Event, Handle, Request, Tag};
use gateway::Storage;
use host::node::Effects;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;
use types::Nanos;
use volume::Volumes;

pub struct ClusterStorage {
    link: Link,
    volumes: Volumes,
    sessions_lost: u64,
}

impl ClusterStorage {
    pub fn new(mut link: Link) -> ClusterStorage {
        volume::configure(link.event_loop().node_mut());
        ClusterStorage { volumes: Volumes::new(link.cluster, link.me), link, sessions_lost: 0 }
    }

    /// Gives access to the link for other operations.
    pub fn link(&mut self) -> &mut Link {
        &mut self.link
    }

    pub fn volumes(&mut self) -> &mut Volumes {
        &mut self.volumes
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
        for (ticket, op) in self.volumes.take_operations(now) {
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
            self.volumes.on_client_event(&event);
        }
        for (ticket, result) in self.link.volume_results.drain(..) {
            self.volumes.on_finished(ticket, result);
        }
        self.volumes.take_log().iter().for_each(|line| tracing::warn!("{line}"));
    }
}

impl Backend for ClusterStorage {
    fn list(&mut self, tag: Tag) {
        self.volumes.list(tag);
    }
    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.volumes.open(tag, name, access);
    }
    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        self.volumes.submit(tag, handle, request);
    }
    fn close(&mut self, handle: Handle) {
        self.volumes.close(handle);
    }
    fn take_events(&mut self, events: &mut Vec<Event>) {
        self.volumes.take_events(events);
    }
    fn is_idle(&self) -> bool {
        self.volumes.is_idle()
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
        let now = self.submit_operations()?;
        self.collect_results();
        let until_due = Duration::from_nanos(self.volumes.deadline().since(now).0);
        let limit = if self.volumes.has_events() { Duration::ZERO } else { limit.min(until_due) };
        self.link.event_loop().turn(Some(limit)).map_err(io::Error::other)?;
        self.collect_results();
        Ok(())
    }
}
