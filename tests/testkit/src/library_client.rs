//! A blocking wrapper that runs the client library's event loop on the calling thread.

use anyhow::{Context, Result, anyhow, bail};
use client::{Client, ClientAnswer, ClientConfig, ClientError, ClientOp};
use net::{Loop, LoopConfig};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::{ClusterId, Incarnation, InodeId, MdsId, NodeId};
use wire::LeaseKind;
use wire::hello::Hello;
use wire::names::{MetaOp, MetaOutcome, NewInode};

/// The root directory.
pub const ROOT: InodeId = InodeId(1);

/// What a client needs to connect to a cluster.
#[derive(Clone, Debug)]
pub struct ClusterAddress {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The cluster name.
    pub name: String,
    /// The metadata servers and their client addresses.
    pub mds: Vec<(MdsId, SocketAddr)>,
}

/// The ticket and result of a completed operation.
pub type Completion = (u64, std::result::Result<ClientAnswer, ClientError>);

/// A client with an open session.
pub struct LibraryClient {
    inner: Loop<Client>,
    next: u64,
    done: VecDeque<Completion>,
}

impl LibraryClient {
    /// Connects to the cluster and waits for a session.
    pub fn open(place: &ClusterAddress, timeout: Duration) -> Result<LibraryClient> {
        let me = Incarnation(::host::random::nonzero_u64().context("failed to get random numbers")?);
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as i64);
        let now = ::host::clock::now();
        let ids = place.mds.iter().map(|m| m.0).collect();
        let node = Client::new(ClientConfig::new(ids, me, wall.saturating_sub_unsigned(now.0)), now);
        let mut config = LoopConfig::new(Hello::new(place.cluster, &place.name, NodeId::Client(me), me));
        config.addresses = place.mds.iter().map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
        config.log = Box::new(|line| {
            if std::env::var_os("PSTORAGE_LOG").is_some() {
                eprintln!("{line}");
            }
        });
        let inner = Loop::new(node, config).map_err(|e| anyhow!("{e}"))?;
        let mut client = LibraryClient { inner, next: 1, done: VecDeque::new() };
        let started = Instant::now();
        while !client.inner.node().attached() {
            if started.elapsed() > timeout {
                bail!(
                    "failed to open a session with cluster `{}`: timed out after {} s",
                    place.name,
                    timeout.as_secs()
                );
            }
            client.poll(Duration::from_millis(20))?;
        }
        Ok(client)
    }
    /// Submits an operation and returns its ticket.
    pub fn submit(&mut self, op: ClientOp) -> u64 {
        let ticket = self.next;
        self.next += 1;
        let now = self.inner.now();
        let mut fx = ::host::node::Effects::default();
        self.inner.node_mut().submit(now, ticket, op, &mut fx);
        self.inner.apply(fx);
        ticket
    }
    /// Runs one iteration of the event loop, blocking for at most `limit`.
    pub fn poll(&mut self, limit: Duration) -> Result<()> {
        self.inner.turn(Some(limit)).map_err(|e| anyhow!("{e}"))?;
        self.done.extend(self.inner.node_mut().finished());
        Ok(())
    }
    /// Returns the oldest completion that has not been taken yet.
    pub fn next_completion(&mut self) -> Option<Completion> {
        self.done.pop_front()
    }
    /// Runs one operation to completion. No other operation may be in flight, because its result would be discarded.
    pub fn run(&mut self, op: ClientOp, timeout: Duration) -> Result<std::result::Result<ClientAnswer, ClientError>> {
        let what = format!("{op:?}");
        let ticket = self.submit(op);
        let started = Instant::now();
        loop {
            if let Some((t, a)) = self.next_completion() {
                if t == ticket {
                    return Ok(a);
                }
                continue;
            }
            if started.elapsed() > timeout {
                let short: String = what.chars().take(120).collect();
                bail!("timed out after {} s waiting for {short}", timeout.as_secs());
            }
            self.poll(Duration::from_millis(20))?;
        }
    }
    /// Looks up `name` in the root directory and requests the lease `want`.
    pub fn look_up(&mut self, name: &str, want: LeaseKind, timeout: Duration) -> Result<InodeId> {
        let op = MetaOp::Lookup { parent: ROOT, name: name.as_bytes().to_vec() };
        match self.run(ClientOp::Meta { op, want }, timeout)? {
            Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) => Ok(attr.ino),
            other => bail!("failed to look up `{name}`: {other:?}"),
        }
    }
    /// Creates a file in the root directory and acquires its write lease.
    pub fn create(&mut self, name: &str, timeout: Duration) -> Result<InodeId> {
        let op = ClientOp::Meta { op: create(name, None), want: LeaseKind::Write };
        match self.run(op, timeout)? {
            Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) => Ok(attr.ino),
            Ok(other) => bail!("failed to create {name}: unexpected reply {other:?}"),
            Err(e) => bail!("failed to create {name}: {e}"),
        }
    }
    /// Releases all leases and closes the session.
    pub fn close(mut self) -> Result<()> {
        // Give up after two seconds; the session then expires on its own.
        let _ = self.run(ClientOp::Detach, Duration::from_secs(2));
        self.poll(Duration::ZERO)
    }
}

/// Builds the operation that creates a file in the root directory, with optional inline data.
pub fn create(name: &str, body: Option<Vec<u8>>) -> MetaOp {
    let new = NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true };
    MetaOp::Create { parent: ROOT, name: name.as_bytes().to_vec(), new, body, layout: None, exclusive: true }
}
