//! The lock manager and the service groups, through this host's agent.
//!
//! ```no_run
//! use connect::agent::{Flags, Mode, Session, ValueUpdate};
//!
//! let mut session = Session::open("mycl")?;
//! let space = session.open_space("backup", None)?;
//! let (lock, grant) = session.lock(space, "catalog", Mode::Ex, Flags::READ_VALUE)?;
//! println!("the previous holder left {:?}", grant.value);
//! session.check_lease()?;
//! session.unlock(lock, ValueUpdate::Set("done".into()))?;
//! # Ok::<(), anyhow::Error>(())
//! ```
//!
//! Locks and memberships last until the [`Session`] is dropped, its process exits, or the node is fenced. A program may
//! rely on them only while the node's lease is valid: it must stop on [`Event::Suspended`], and on any error but a refusal
//! or a timeout.
//!
//! The blocking methods keep other events for [`Session::next_event`]. [`Session::submit`] starts a request without
//! waiting for it.

mod connection;
mod port;

pub use wire::coordination::groups::{GroupEvent, GroupOp, GroupOptions, Member, View};
pub use wire::coordination::local::Lease;
pub use wire::coordination::locks::{Flags, Grant, LockId, LockOp, Mode, SpaceId, Value, ValueUpdate};
pub use wire::coordination::{Epoch, Notice, Op, Owner, Refusal, Reply};

use crate::cluster::ClusterSpec;
use connection::Connection;
use host::clock;
use std::collections::{BTreeSet, VecDeque};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;
use types::Nanos;
use wire::coordination::local::{FromAgent, LOCAL_VERSION, ToAgent};
use wire::coordination::locks::VALUE_LEN_MAX;
use wire::coordination::{Limit, groups};

/// How long [`Session::open`] waits for the node to join.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// A program that has not read its connection for a while holds an old lease. It waits this long for the current one.
const LEASE_GRACE: Nanos = Nanos::from_millis(250);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing has changed.
    #[error("{0}")]
    Refused(#[from] Refusal),
    #[error("timed out")]
    Timeout,
    #[error("the node's lease was not renewed in time, because no metadata leader replies; see `pstorage status`")]
    Suspended,
    /// The join was withdrawn.
    #[error("{0}")]
    Port(String),
    /// The session has ended or could not be opened.
    #[error("{0}")]
    Closed(String),
}

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Notice(Notice),
    /// The lease was not renewed. Stop using what the locks and memberships protect, before [`Lease::expires`].
    Suspended,
    /// The lease was renewed, and nothing was lost in between.
    Resumed,
    /// The agent is shutting down. Finish within ten seconds and drop the session, or the node will be fenced.
    Stopping,
}

/// A group's port, bound on each of the node's addresses.
#[derive(Debug)]
pub struct Membership {
    pub port: u16,
    pub listeners: Vec<TcpListener>,
}

/// One program's connection to the agent.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    owner: Owner,
    node: String,
    lease: Lease,
    /// When the next lease was requested.
    lease_requested: Nanos,
    is_suspended: bool,
    last_number: u64,
    events: VecDeque<Event>,
    /// The numbers of the requests that have timed out, and of their locks. Notices about them are dropped.
    abandoned: BTreeSet<u64>,
    timeout: Option<Duration>,
}

fn after(limit: Option<Duration>) -> Nanos {
    let nanos = limit.and_then(|limit| u64::try_from(limit.as_nanos()).ok());
    nanos.map_or(Nanos::NEVER, |nanos| Nanos(clock::now().0.saturating_add(nanos)))
}

fn unexpected(what: impl std::fmt::Debug) -> Error {
    Error::Closed(format!("unexpected reply from the agent: {what:?}; restart it after an upgrade"))
}

impl Session {
    /// Connects to this host's agent for a cluster, and waits up to 15 s for the node to be a member.
    pub fn open(cluster: &str) -> Result<Session> {
        Session::open_at(&ClusterSpec::named(cluster), OPEN_TIMEOUT)
    }

    pub fn open_at(at: &ClusterSpec, timeout: Duration) -> Result<Session> {
        let (mut connection, node) = Connection::open(at).map_err(|e| Error::Closed(format!("{e:#}")))?;
        connection.send(&ToAgent::Hello { version: LOCAL_VERSION });
        let (deadline, mut obstacle) =
            (after(Some(timeout)), "its agent does not reply; see the agent's log".to_owned());
        loop {
            match connection.receive(deadline)? {
                Some(FromAgent::Welcome { owner, node, lease }) => {
                    connection.send(&ToAgent::WatchLease);
                    let (events, abandoned, lease_requested) = (VecDeque::new(), BTreeSet::new(), clock::now());
                    return Ok(Session {
                        connection,
                        owner,
                        node,
                        lease,
                        lease_requested,
                        is_suspended: false,
                        last_number: 0,
                        events,
                        abandoned,
                        timeout: None,
                    });
                }
                Some(FromAgent::Waiting(reason)) => obstacle = reason,
                Some(other) => return Err(unexpected(other)),
                None => return Err(Error::Closed(format!("node `{node}` is not ready: {obstacle}"))),
            }
        }
    }

    /// Identifies this program in the views of groups.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    pub fn node(&self) -> &str {
        &self.node
    }

    /// The latest lease that has been read, on the clock of [`host::clock::now`].
    pub fn lease(&self) -> Lease {
        self.lease
    }

    /// Limits the time of each blocking call. By default they wait as long as it takes, also for a quorum.
    pub fn set_timeout(&mut self, timeout: Option<Duration>) {
        self.timeout = timeout;
    }

    /// Fails unless the locks and memberships are valid now.
    pub fn check_lease(&mut self) -> Result<()> {
        while self.read(Nanos::ZERO)? {}
        while clock::now() >= self.lease.stop_at {
            if self.is_suspended {
                return Err(Error::Suspended);
            }
            self.read(self.suspension_due())?;
        }
        Ok(())
    }

    /// Queues a request, and returns its number. That is also the [`LockId`] of a new lock. The request is sent once the
    /// session waits for something, or by [`Self::flush`].
    pub fn submit(&mut self, op: Op) -> Result<u64> {
        check_size(&op)?;
        self.last_number += 1;
        self.connection.send(&ToAgent::Request { number: self.last_number, op });
        Ok(self.last_number)
    }

    /// Waits until the queued requests have been sent.
    pub fn flush(&mut self) -> Result<()> {
        while self.connection.has_output() {
            self.read(after(Some(Duration::from_millis(1))))?;
        }
        Ok(())
    }

    /// Returns the next event, or `None` if there is none within `limit`. A program that polls the session's descriptor
    /// calls this until it returns `None`, and again after [`Self::poll_timeout`].
    pub fn next_event(&mut self, limit: Option<Duration>) -> Result<Option<Event>> {
        let deadline = if self.events.is_empty() { after(limit) } else { Nanos::ZERO };
        while self.events.is_empty() && self.read(deadline)? {}
        Ok(self.events.pop_front())
    }

    /// The time after which there may be an event although the descriptor is not readable.
    pub fn poll_timeout(&self) -> Duration {
        let due =
            if self.connection.has_output() { after(Some(Duration::from_millis(1))) } else { self.suspension_due() };
        Duration::from_nanos(due.since(clock::now()).0)
    }

    fn suspension_due(&self) -> Nanos {
        if self.is_suspended { Nanos::NEVER } else { self.lease.stop_at.max(self.lease_requested + LEASE_GRACE) }
    }

    /// Handles one message or the suspension. Returns false if neither happened before the deadline.
    fn read(&mut self, deadline: Nanos) -> Result<bool> {
        match self.connection.receive(deadline.min(self.suspension_due()))? {
            Some(FromAgent::Notice(notice)) => {
                let is_abandoned = match &notice {
                    Notice::Reply { number, .. } => self.abandoned.contains(number),
                    Notice::Completed { lock, .. } | Notice::Blocking { lock, .. } => self.abandoned.contains(&lock.0),
                    Notice::Group { .. } => false,
                };
                self.events.extend((!is_abandoned).then_some(Event::Notice(notice)));
            }
            Some(FromAgent::Lease(lease)) => {
                (self.lease, self.lease_requested) = (lease, clock::now());
                self.connection.send(&ToAgent::WatchLease);
                if self.is_suspended && clock::now() < lease.stop_at {
                    self.is_suspended = false;
                    self.events.push_back(Event::Resumed);
                }
            }
            Some(FromAgent::Stopping) => self.events.push_back(Event::Stopping),
            Some(other) => return Err(unexpected(other)),
            None if clock::now() >= self.suspension_due() => {
                self.is_suspended = true;
                self.events.push_back(Event::Suspended);
            }
            None => return Ok(false),
        }
        Ok(true)
    }

    /// Waits for the notice that `pick` accepts, and keeps the other events.
    fn wait<T>(&mut self, deadline: Nanos, pick: impl Fn(&Notice) -> Option<T>) -> Result<T> {
        loop {
            if !self.read(deadline)? {
                return Err(Error::Timeout);
            }
            if let Some(found) = self.events.back().and_then(|e| if let Event::Notice(n) = e { pick(n) } else { None })
            {
                self.events.pop_back();
                return Ok(found);
            }
        }
    }

    fn wait_for_reply(&mut self, request: u64, deadline: Nanos) -> Result<Reply> {
        let pick = |notice: &Notice| match notice {
            Notice::Reply { number, result } if *number == request => Some(result.clone()),
            _ => None,
        };
        Ok(self.wait(deadline, pick)??)
    }

    fn wait_for_grant(&mut self, id: LockId, deadline: Nanos) -> Result<Grant> {
        let pick = |notice: &Notice| match notice {
            Notice::Completed { lock, result } if *lock == id => Some(result.clone()),
            _ => None,
        };
        Ok(self.wait(deadline, pick)??)
    }

    /// Runs a request and returns its reply. After a timeout it may still take effect.
    pub fn call(&mut self, op: Op) -> Result<Reply> {
        let number = self.submit(op)?;
        let reply = self.wait_for_reply(number, after(self.timeout));
        self.abandoned.extend(matches!(reply, Err(Error::Timeout)).then_some(number));
        reply
    }

    fn submit_and_forget(&mut self, op: Op) -> Result<()> {
        let number = self.submit(op)?;
        self.abandoned.insert(number);
        self.read(Nanos::ZERO).map(drop)
    }

    /// Joins a lockspace, and creates it if necessary. With `value_len`, its value blocks must have that size.
    pub fn open_space(&mut self, name: &str, value_len: Option<u32>) -> Result<SpaceId> {
        match self.call(Op::Lock(LockOp::OpenSpace { name: name.into(), value_len }))? {
            Reply::Space { id, .. } => Ok(id),
            other => Err(unexpected(other)),
        }
    }

    pub fn close_space(&mut self, space: SpaceId) -> Result<()> {
        self.call(Op::Lock(LockOp::CloseSpace(space))).map(drop)
    }

    /// Takes a lock. Fails with [`Refusal::Deadlock`] if the wait would never end, given that this program releases
    /// nothing meanwhile. After a timeout the request is withdrawn.
    pub fn lock(&mut self, space: SpaceId, name: &str, mode: Mode, flags: Flags) -> Result<(LockId, Grant)> {
        let (deadline, flags) = (after(self.timeout), flags | Flags::BLOCKS_PROGRAM);
        let lock = LockId(self.submit(Op::Lock(LockOp::Lock { space, name: name.into(), mode, flags }))?);
        let grant = self.wait_for_reply(lock.0, deadline).and_then(|reply| match reply {
            Reply::Granted(grant) => Ok(grant),
            Reply::Queued => self.wait_for_grant(lock, deadline),
            other => Err(unexpected(other)),
        });
        if matches!(grant, Err(Error::Timeout)) {
            self.abandoned.insert(lock.0);
            self.submit_and_forget(Op::Lock(LockOp::Unlock { lock, update: ValueUpdate::Keep, force: true }))?;
        }
        Ok((lock, grant?))
    }

    /// Changes the mode of a lock. When the timeout expires the conversion is cancelled, and the call returns once the
    /// cluster has decided between that and the grant.
    pub fn convert(&mut self, lock: LockId, mode: Mode, flags: Flags, update: ValueUpdate) -> Result<Grant> {
        let (deadline, flags) = (after(self.timeout), flags | Flags::BLOCKS_PROGRAM);
        let number = self.submit(Op::Lock(LockOp::Convert { lock, mode, flags, update }))?;
        match self.wait_for_reply(number, Nanos::NEVER)? {
            Reply::Granted(grant) => return Ok(grant),
            Reply::Queued => {}
            other => return Err(unexpected(other)),
        }
        match self.wait_for_grant(lock, deadline) {
            Err(Error::Timeout) => {
                let cancel = self.submit(Op::Lock(LockOp::Cancel(lock)))?;
                self.abandoned.insert(cancel);
                let result = self.wait_for_grant(lock, Nanos::NEVER);
                result.map_err(|e| if matches!(e, Error::Refused(Refusal::Cancelled)) { Error::Timeout } else { e })
            }
            result => result,
        }
    }

    pub fn unlock(&mut self, lock: LockId, update: ValueUpdate) -> Result<()> {
        self.call(Op::Lock(LockOp::Unlock { lock, update, force: false })).map(drop)
    }

    /// Binds the group's port and joins it. The first event of the membership is a [`GroupEvent::Start`], and each stop
    /// and start must be passed to [`Self::confirm`]. Only a candidate can become the active member.
    pub fn join(&mut self, group: &str, options: GroupOptions, is_candidate: bool) -> Result<Membership> {
        let reserved = self.call(Op::Group(GroupOp::Reserve { group: group.into(), options }));
        let joined = reserved.and_then(|reply| {
            let Reply::Reserved { port, addresses } = reply else { return Err(unexpected(reply)) };
            let bind = |address| port::listen(SocketAddr::new(address, port), !options.one_per_node);
            let listeners =
                addresses.into_iter().map(bind).collect::<std::result::Result<_, _>>().map_err(Error::Port)?;
            self.call(Op::Group(GroupOp::Join { group: group.into(), is_candidate }))?;
            Ok(Membership { port, listeners })
        });
        if matches!(joined, Err(Error::Port(_) | Error::Timeout)) {
            self.submit_and_forget(Op::Group(GroupOp::Leave { group: group.into() }))?;
        }
        joined
    }

    /// Reports that this member has stopped, or has recovered after a start. It does not wait for a reply.
    pub fn confirm(&mut self, group: &str, event: &GroupEvent) -> Result<()> {
        let op = match *event {
            GroupEvent::Stop { change } => GroupOp::Stopped { group: group.into(), change },
            GroupEvent::Start { change, .. } => GroupOp::Started { group: group.into(), change },
            GroupEvent::Finish { .. } => return Ok(()),
        };
        self.submit_and_forget(Op::Group(op))
    }

    /// Receives a group's events from now on, without being a member.
    pub fn watch(&mut self, group: &str) -> Result<()> {
        self.call(Op::Group(GroupOp::Watch { group: group.into() })).map(drop)
    }

    /// Ends a watch, or a membership whose use of the shared state has stopped.
    pub fn leave(&mut self, group: &str) -> Result<()> {
        self.call(Op::Group(GroupOp::Leave { group: group.into() })).map(drop)
    }

    /// Returns the addresses of a group's member on a node, in order of preference.
    pub fn resolve(&mut self, node: &str, group: &str) -> Result<Vec<SocketAddr>> {
        match self.call(Op::Group(GroupOp::Resolve { node: node.into(), group: group.into() }))? {
            Reply::Resolved(addresses) => Ok(addresses),
            other => Err(unexpected(other)),
        }
    }
}

impl AsFd for Session {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.as_fd()
    }
}

/// Refuses a request that the agent would not read, because that would end the session.
fn check_size(op: &Op) -> std::result::Result<(), Refusal> {
    use wire::coordination::locks::NAME_MAX;
    match op {
        Op::Lock(LockOp::OpenSpace { name, .. } | LockOp::Lock { name, .. }) if name.len() > NAME_MAX => {
            Err(Refusal::Name(NAME_MAX as u32))
        }
        Op::Lock(
            LockOp::Convert { update: ValueUpdate::Set(value), .. }
            | LockOp::Unlock { update: ValueUpdate::Set(value), .. },
        ) if value.len() > VALUE_LEN_MAX as usize => Err(Limit::ValueLength.into()),
        Op::Group(GroupOp::Resolve { node, .. }) if node.len() > groups::NAME_MAX => Err(Refusal::NoNode),
        Op::Group(op) if op.group().len() > groups::NAME_MAX => Err(Refusal::Name(groups::NAME_MAX as u32)),
        Op::Exit(_) => Err(Refusal::Flags),
        _ => Ok(()),
    }
}
