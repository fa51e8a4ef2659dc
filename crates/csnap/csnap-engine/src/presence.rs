//! The records of the processes that may be writing a store, or an origin on a shared disk.
//!
//! The cluster can fence a process from a volume, but not from a shared disk. The record of a process that uses one is
//! therefore removed only with proof that the process has ended.

use crate::registry;
use anyhow::{Context, Result, bail};
use csnap_store::StoreId;
use serde::{Deserialize, Serialize};
use session::agent::{Error, Event, Flags, Mode, Refusal, Session};
use session::cluster::ClusterSpec;
use session::files::{set_xattr, xattr};
use session::leader::Leader;
use session::link::Link;
use session::monitor::Connection;
use session::node;
use std::fs::File;
use std::mem::ManuallyDrop;
use std::path::PathBuf;
use std::time::Duration;
use types::{Incarnation, InodeId};
use wire::coordination::query::{Answer, NodeInfo, NodeState, Query};
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::{PROCESS_XATTR_PREFIX as XATTR_PREFIX, StoreMsg};

const LOCKSPACE: &str = "csnap";
const AGENT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Process {
    pub client: u64,
    pub node: String,
    pub pid: u32,
    /// For a server, the epoch in which it became active.
    pub epoch: Option<u64>,
    /// For a process that uses a shared disk, the epoch of its node.
    pub node_epoch: Option<u64>,
}

impl Process {
    pub fn this(link: &Link) -> Result<Process> {
        Ok(Process {
            client: link.me.0,
            node: node::name(&link.at)?,
            pid: std::process::id(),
            epoch: None,
            node_epoch: None,
        })
    }

    fn name(&self) -> String {
        format!("{:016x}", self.client)
    }

    /// Adds this record to a store's file.
    pub fn record(&self, link: &mut Link, file: InodeId) -> Result<()> {
        set_xattr(link, file, &format!("{XATTR_PREFIX}{}", self.name()), Some(serde_json::to_vec(self)?))
    }

    pub fn forget(&self, link: &mut Link, file: InodeId) -> Result<()> {
        set_xattr(link, file, &format!("{XATTR_PREFIX}{}", self.name()), None)
    }

    /// The file that the process keeps locked, beside its agent's socket.
    fn local_file(&self, at: &ClusterSpec) -> Result<PathBuf> {
        let has_agent = |dir: &PathBuf| dir.join(format!("{}.sock", self.node)).exists();
        let dir =
            node::socket_dirs(at.name()?).into_iter().find(has_agent).context("the node's agent is not running")?;
        Ok(dir.join(format!("{}.process", self.name())))
    }
}

/// Lists the records in a store's file.
pub fn processes(link: &mut Link, file: InodeId) -> Result<Vec<Process>> {
    let MetaOutcome::List(names) = link.meta(MetaOp::Listxattr { ino: file })?? else {
        bail!("unexpected reply from the cluster: expected attribute names");
    };
    let mut all = Vec::new();
    for name in names.iter().filter_map(|name| str::from_utf8(name).ok()).filter(|name| name.starts_with(XATTR_PREFIX))
    {
        let value = xattr(link, file, name)?;
        all.extend(
            value
                .map(|value| serde_json::from_slice::<Process>(&value))
                .transpose()
                .context("invalid process record")?,
        );
    }
    Ok(all)
}

fn node_info(leader: &mut Leader, name: &str) -> Result<Option<NodeInfo>> {
    Ok(leader.overview()?.nodes.into_iter().find(|node| node.name == name))
}

/// The locks that show a user of a shared disk to be alive. They are never dropped, because only the end of the process
/// proves that its I/O has ended.
pub struct Presence {
    pub process: Process,
    session: ManuallyDrop<Session>,
    _local: ManuallyDrop<File>,
    path: PathBuf,
}

impl Presence {
    pub fn establish(link: &Link, leader: &mut Leader) -> Result<Presence> {
        let mut process = Process::this(link)?;
        let mut session = Session::open_at(&link.at, AGENT_TIMEOUT)?;
        let path = process.local_file(&link.at)?;
        let local = File::create(&path).and_then(|file| file.lock().map(|()| file));
        let local = local.with_context(|| format!("cannot lock `{}`", path.display()))?;
        // The node may have started a new epoch before the lock was taken. The proof then fails, which is safe.
        process.node_epoch = Some(node_info(leader, &process.node)?.map_or(0, |node| node.epoch.0));
        let space = session.open_space(LOCKSPACE, None)?;
        session.lock(space, &process.name(), Mode::Ex, Flags::NONE)?;
        Ok(Presence { process, session: ManuallyDrop::new(session), _local: ManuallyDrop::new(local), path })
    }

    /// Fails once the agent is stopping or has gone.
    pub fn check(&mut self) -> Result<()> {
        while let Some(event) = self.session.next_event(Some(Duration::ZERO))? {
            if event == Event::Stopping {
                bail!("the node's agent is stopping");
            }
        }
        Ok(())
    }

    /// Removes the record after the last I/O.
    pub fn withdraw(&self, link: &mut Link, file: InodeId) -> Result<()> {
        self.process.forget(link, file)?;
        _ = std::fs::remove_file(&self.path);
        Ok(())
    }
}

/// Whether a process of this node has released its local file.
fn has_ended_here(at: &ClusterSpec, process: &Process) -> Result<bool> {
    if process.node != node::name(at)? {
        return Ok(false);
    }
    let path = process.local_file(at)?;
    Ok(match File::open(&path) {
        Ok(file) => file.try_lock().is_ok() && std::fs::remove_file(&path).is_ok(),
        Err(e) => e.kind() == std::io::ErrorKind::NotFound,
    })
}

/// Whether a process has closed its connection to an agent that is still a member. Its lock is also released when its node
/// is fenced, which proves nothing. A node that is offline may have been fenced and unfenced.
fn has_exited(at: &ClusterSpec, leader: &mut Leader, process: &Process) -> Result<bool> {
    let mut session = Session::open_at(at, AGENT_TIMEOUT)?;
    let space = session.open_space(LOCKSPACE, None)?;
    match session.lock(space, &process.name(), Mode::Pr, Flags::TRY) {
        Err(Error::Refused(Refusal::WouldBlock)) => return Ok(false),
        result => result?,
    };
    let is_unchanged = |node: NodeInfo| Some(node.epoch.0) == process.node_epoch && node.state == NodeState::Online;
    Ok(node_info(leader, &process.node)?.is_some_and(is_unchanged))
}

/// Removes the records of this node's processes that have ended. After a fence of the node, no other can tell.
pub fn forget_local(link: &mut Link, file: InodeId) -> Result<()> {
    for process in processes(link, file)?.into_iter().filter(|process| process.node_epoch.is_some()) {
        if has_ended_here(&link.at, &process)? {
            process.forget(link, file)?;
        }
    }
    Ok(())
}

/// Takes one step to make a client's storage sessions unable to write. Returns true once they are.
pub fn fence_client(leader: &mut Leader, client: u64) -> Result<bool> {
    Ok(leader.query(&Query::FenceClient { client: Incarnation(client) })? == Answer::Done)
}

/// Removes a process's record if it can no longer write, and returns whether it has.
pub fn try_to_exclude(link: &mut Link, leader: &mut Leader, file: InodeId, process: &Process) -> Result<bool> {
    let is_excluded = match process.node_epoch {
        None => fence_client(leader, process.client)?,
        Some(_) => {
            is_powered_off(leader, process)?
                || has_ended_here(&link.at, process)?
                || has_exited(&link.at, leader, process)?
        }
    };
    if is_excluded {
        process.forget(link, file)?;
    }
    Ok(is_excluded)
}

/// Like [`try_to_exclude`], for the server that succeeds the process. It does not wait for chunks whose servers are all
/// unreachable, because its own requests to such chunks do.
pub fn try_to_replace(link: &mut Link, leader: &mut Leader, file: InodeId, process: &Process) -> Result<bool> {
    if process.node_epoch.is_some() {
        return try_to_exclude(link, leader, file, process);
    }
    let is_replaced = leader.replace_client(Incarnation(process.client))? == Answer::Done;
    if is_replaced {
        process.forget(link, file)?;
    }
    Ok(is_replaced)
}

/// Removes the records of a node's users of shared disks that can no longer write, and returns the others with their stores.
pub fn release_node(at: &ClusterSpec, leader: &mut Leader, node: &str) -> Result<Vec<(StoreId, Process)>> {
    let list = |c: &mut Connection| if c.serves_snapshots() { c.stores().map(Some) } else { Ok(Some(Vec::new())) };
    let names = leader.call(|_| true, list)?.into_iter().filter_map(|summary| String::from_utf8(summary.name).ok());
    let stores: Vec<StoreId> = names.filter_map(|name| StoreId::parse(&name)).collect();
    let mut remaining = Vec::new();
    if stores.is_empty() {
        return Ok(remaining);
    }
    let mut link = Link::open(at, AGENT_TIMEOUT)?;
    for store in stores {
        let file = registry::store_file(&mut link, store)?.ino;
        for process in processes(&mut link, file)?.into_iter().filter(|p| p.node == node && p.node_epoch.is_some()) {
            match is_powered_off(leader, &process)? {
                true => process.forget(&mut link, file)?,
                false => remaining.push((store, process)),
            }
        }
    }
    link.close().map(|()| remaining)
}

fn is_powered_off(leader: &mut Leader, process: &Process) -> Result<bool> {
    registry::holds(leader, &StoreMsg::IsPoweredOff { node: process.node.clone() })
}
