//! A client driven by the calling thread: no other thread, no hand-off.

use crate::cluster::At;
use crate::make::host_name;
use crate::monitor::Monitor;
use crate::probe::{Asker, Group};
use crate::status::NoQuorum;
use crate::{find, keys, known};
use anyhow::{Context, Result, bail};
use client::{Client, ClientAnswer, ClientConfig, ClientError, ClientOp};
use host::node::Effects;
use net::{Loop, LoopConfig, SignalFlag};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use trust::{Keeper, Key, Role};
use types::{ClusterId, Incarnation, MdsId, NodeId};
use wire::LeaseKind;
use wire::hello::Hello;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::status::{ClusterReport, EventReport};

pub use host::clock::wall_base;

/// What came of an operation.
pub type Answer = Result<ClientAnswer, ClientError>;

/// A connection to a cluster.
pub struct Link {
    /// None: something else drives it from now on.
    inner: Option<Loop<Client>>,
    next: u64,
    done: BTreeMap<u64, Answer>,
    outstanding: usize,
    patience: Duration,
    stop: Option<SignalFlag>,
    /// A signal has stopped the command: what is done now is done to end it.
    ending: bool,
    /// It has said goodbye.
    left: bool,
    pub cluster: ClusterId,
    /// Its metadata servers when the connection was made.
    pub group: Group,
    /// This connection, as the cluster knows it.
    pub me: Incarnation,
}

/// What a client does for the kernel above it. By default there is none: a command reads and writes files by itself.
#[derive(Clone, Copy, Default)]
pub struct Front {
    /// The kernel keeps what it reads and writes.
    pub pages: bool,
    /// It keeps nothing: files that others write too are shared with them.
    pub shares: bool,
    /// Who writes where there is no room waits instead of being told.
    pub waits_for_room: bool,
}

impl Link {
    /// Connects to the cluster; waits for a session up to `patience`.
    pub fn open(at: &At, patience: Duration) -> Result<Link> {
        Self::open_as(at, patience, Front::default(), &host_name())
    }
    /// As [`Self::open`], for a mount.
    pub fn open_mount(at: &At, patience: Duration, front: Front, point: &Path) -> Result<Link> {
        Self::open_as(at, patience, front, &format!("{} {}", host_name(), point.display()))
    }
    fn open_as(at: &At, patience: Duration, front: Front, about: &str) -> Result<Link> {
        let begun = Instant::now();
        let mut link = Self::connect(at, patience, front, about)?;
        while !link.attached() {
            if begun.elapsed() > patience {
                let report = Monitor::of(at, &link.group).poll()?.report;
                return Err(NoQuorum::from_report(at.name()?, &report).into());
            }
            link.turn(Duration::from_millis(50))?;
        }
        Ok(link)
    }
    /// Connects to the cluster for questions that a metadata server answers also where nobody leads.
    pub fn for_questions(at: &At, patience: Duration) -> Result<Link> {
        Self::connect(at, patience, Front::default(), &host_name())
    }
    /// Without waiting for a session.
    fn connect(at: &At, patience: Duration, front: Front, about: &str) -> Result<Link> {
        let name = at.name()?;
        let me = keys::client_id(name)?;
        let group = find::find(at, Asker::with_key(me), patience)?;
        if group.locked {
            return Err(keys::none(name));
        }
        let trust = keys::keeper(name)?;
        let ids: Vec<MdsId> = group.mds.iter().map(|m| m.0).collect();
        let Front { pages, shares, waits_for_room } = front;
        let usual = ClientConfig::new(ids, me, wall_base());
        let about = about.to_owned();
        let cfg = ClientConfig { may_cache: pages, keeps_pages: pages, shares, waits_for_room, about, ..usual };
        let node = Client::new(cfg, host::clock::now());
        let hello = Hello::new(group.cluster, name, NodeId::Client(me), me);
        let mut config = LoopConfig::new(hello);
        config.trust = trust;
        config.addresses = group.mds.iter().map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
        config.log = Box::new(|line| {
            if std::env::var_os("PSTORAGE_LOG").is_some() {
                eprintln!("{line}");
            }
        });
        let inner = Loop::new(node, config).map_err(|e| anyhow::anyhow!("{e}"))?;
        let cluster = group.cluster;
        known::remember(name, cluster, &group.mds);
        Ok(Link {
            inner: Some(inner),
            next: 1,
            done: BTreeMap::new(),
            outstanding: 0,
            patience,
            stop: None,
            ending: false,
            left: false,
            cluster,
            group,
            me,
        })
    }

    /// From now on SIGINT and SIGTERM make [`Self::turn`] fail, so that the command ends in order; the second of them
    /// ends the process.
    pub fn stop_on_signals(&mut self) -> Result<()> {
        self.stop = Some(SignalFlag::install().context("watch for signals")?);
        Ok(())
    }
    /// One of them came, and nothing was begun because of it.
    pub fn stopped(&self) -> bool {
        !self.ending && self.was_stopped()
    }
    /// One of them came.
    pub fn was_stopped(&self) -> bool {
        self.stop.as_ref().is_some_and(SignalFlag::is_set)
    }

    /// Begins an operation.
    pub fn submit(&mut self, op: ClientOp) -> u64 {
        let ticket = self.next;
        self.next += 1;
        self.outstanding += 1;
        let inner = self.driven();
        let now = inner.now();
        let mut fx = Effects::default();
        inner.node_mut().submit(now, ticket, op, &mut fx);
        inner.apply(fx);
        ticket
    }
    /// One turn of the loop, at most this long.
    pub fn turn(&mut self, limit: Duration) -> Result<()> {
        if self.stopped() {
            bail!("interrupted");
        }
        let inner = self.driven();
        inner.turn(Some(limit)).map_err(|e| anyhow::anyhow!("{e}"))?;
        for (t, a) in inner.node_mut().finished() {
            self.outstanding -= 1;
            self.done.insert(t, a);
        }
        Ok(())
    }
    /// Answers that have come.
    pub fn take(&mut self) -> Vec<(u64, Answer)> {
        std::mem::take(&mut self.done).into_iter().collect()
    }
    /// Operations begun and not ended.
    pub fn outstanding(&self) -> usize {
        self.outstanding
    }
    /// Turns until no more than `leave` operations are under way; their answers are to be taken.
    pub fn turn_until(&mut self, leave: usize) -> Result<()> {
        while self.outstanding > leave {
            self.turn(Duration::from_millis(100))?;
        }
        Ok(())
    }
    /// Turns until no more than `leave` changes are under way, and sees that the others ended well. What somebody has removed meanwhile
    /// did.
    pub fn settle(&mut self, leave: usize) -> Result<()> {
        self.turn_until(leave)?;
        for (_, answer) in self.take() {
            match answer {
                Ok(_) | Err(ClientError::Meta(MetaError::NotFound)) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }
    /// Waits for one operation, without end: a cluster that heals goes on.
    pub fn wait(&mut self, ticket: u64) -> Result<Answer> {
        let begun = Instant::now();
        let mut said = false;
        loop {
            if let Some(a) = self.done.remove(&ticket) {
                return Ok(a);
            }
            self.turn(Duration::from_millis(200))?;
            if !said && begun.elapsed() > self.patience {
                said = true;
                eprintln!(
                    "pstorage: waiting for the cluster (too few servers answer); it goes on by itself, Ctrl-C gives up"
                );
            }
        }
    }
    /// Carries out one operation if that takes no longer than `limit`, also when a signal came.
    pub fn within(&mut self, limit: Duration, op: ClientOp) -> Result<Answer> {
        self.ending = true;
        let (t, begun) = (self.submit(op), Instant::now());
        while begun.elapsed() < limit {
            self.turn(Duration::from_millis(100))?;
            if let Some(a) = self.done.remove(&t) {
                return Ok(a);
            }
        }
        bail!("the cluster does not answer")
    }
    /// Carries out one operation.
    pub fn run(&mut self, op: ClientOp) -> Result<Answer> {
        let t = self.submit(op);
        self.wait(t)
    }
    /// This host's key; None in a cluster without a password.
    pub fn key(&self) -> Option<&Key> {
        self.inner.as_ref().and_then(Loop::key)
    }
    /// Keys from before the password was changed count too.
    pub fn password_is_changing(&self) -> bool {
        self.inner.as_ref().and_then(Loop::keeper).is_some_and(Keeper::changing)
    }
    /// A namespace operation.
    pub fn meta(&mut self, op: MetaOp) -> Result<Result<MetaOutcome, MetaError>> {
        self.may_order(&op)?;
        outcome(self.run(ClientOp::Meta { op, want: LeaseKind::None })?)
    }
    /// The same; None = there was no answer within `limit`, and nobody knows whether it has happened.
    pub fn meta_within(&mut self, limit: Duration, op: MetaOp) -> Result<Option<Result<MetaOutcome, MetaError>>> {
        self.may_order(&op)?;
        let (ticket, begun) = (self.submit(ClientOp::Meta { op, want: LeaseKind::None }), Instant::now());
        while begun.elapsed() < limit {
            self.turn(Duration::from_millis(100))?;
            if let Some(a) = self.done.remove(&ticket) {
                return outcome(a).map(Some);
            }
        }
        Ok(None)
    }
    fn may_order(&self, op: &MetaOp) -> Result<()> {
        if op.is_for_operators() && self.key().is_some_and(|k| k.facts.role == Role::Client) {
            bail!("this host's key is for clients only: run this on another host, or get another key with `auth-node`");
        }
        Ok(())
    }
    /// Goes on turning for so long.
    pub fn rest(&mut self, time: Duration) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < time {
            self.turn(time.saturating_sub(begun.elapsed()))?;
        }
        Ok(())
    }
    /// The loop with the client, for whoever goes on turning it.
    pub fn into_loop(mut self) -> Loop<Client> {
        self.inner.take().expect("nobody but this call takes it, and it ends the link")
    }
    fn driven(&mut self) -> &mut Loop<Client> {
        self.inner.as_mut().expect("into_loop takes it, and nobody has the link after that")
    }
    fn attached(&self) -> bool {
        self.inner.as_ref().is_some_and(|l| l.node().attached())
    }
    /// What the cluster says of itself.
    pub fn status(&mut self) -> Result<Box<ClusterReport>> {
        match self.run(ClientOp::Status)?? {
            ClientAnswer::Status(r) => Ok(r),
            _ => bail!("the cluster gives no status"),
        }
    }
    /// What has happened behind event `after`, as far as it is kept.
    pub fn events(&mut self, after: u64) -> Result<Vec<EventReport>> {
        match self.run(ClientOp::Events { after, most: u32::MAX })?? {
            ClientAnswer::Events(events) => Ok(events),
            _ => bail!("the cluster tells no events"),
        }
    }
    /// Ends the session in order.
    pub fn close(mut self) -> Result<()> {
        self.leave(Duration::from_secs(2))
    }
    fn leave(&mut self, most: Duration) -> Result<()> {
        self.ending = true;
        self.left = true;
        let t = self.submit(ClientOp::Detach);
        let begun = Instant::now();
        while !self.done.contains_key(&t) && begun.elapsed() < most {
            self.turn(Duration::from_millis(100))?;
        }
        self.turn(Duration::ZERO) // the last message leaves with this turn
    }
}
/// What came of a namespace operation.
fn outcome(answer: Answer) -> Result<Result<MetaOutcome, MetaError>> {
    match answer {
        Ok(ClientAnswer::Meta(m)) => Ok(Ok(m)),
        Err(ClientError::Meta(e)) => Ok(Err(e)),
        Err(e) => Err(e.into()),
        Ok(other) => bail!("the cluster answered {other:?} to a namespace operation"),
    }
}
impl Drop for Link {
    fn drop(&mut self) {
        // A command that fails must not leave a session behind: others would wait for it at the next change of the leader.
        if !self.left && self.attached() {
            let _ = self.leave(Duration::from_millis(500));
        }
    }
}
