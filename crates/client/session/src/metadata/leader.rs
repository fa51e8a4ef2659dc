//! Sends administrative requests to a metadata server.

use crate::bail_as;
use crate::cluster::ClusterSpec;
use crate::link::Link;
use crate::monitor::{Connection, Monitor};
use crate::observer::Observer;
use crate::quorum::NoQuorum;
use anyhow::{Result, bail};
use std::time::{Duration, Instant};
use wire::admin::{MetadataStatus, Reply, Request};
use wire::coordination::query::{Answer, FenceDelay, Overview, Query};

/// How long a request is retried while there is no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a pending request is repeated.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
const COMPLETION_INTERVAL: Duration = Duration::from_millis(20);
/// A fence that takes longer than this reports what it is waiting for.
const NOTICE_AFTER: Duration = Duration::from_secs(2);

/// The file in a metadata server's repository that authorizes backups and HA changes in a cluster without a password.
pub const TOKEN_FILE: &str = "backup.token";

/// The metadata leader, whichever server that is.
pub struct Leader {
    name: String,
    monitor: Monitor,
}

impl Leader {
    pub fn open(at: &ClusterSpec) -> Result<Leader> {
        Ok(Leader { name: at.name()?.into(), monitor: Monitor::open(at, LEADER_TIMEOUT)? })
    }
    /// For the cluster of an open link. It connects when it is first used.
    pub fn of(link: &Link) -> Result<Leader> {
        Ok(Leader { name: link.at.name()?.into(), monitor: Monitor::of(&link.at, &link.group) })
    }
    /// The cluster's name.
    pub fn name(&self) -> &str {
        &self.name
    }
    /// Sends a request, and follows the leadership until there is a reply. A refusal is an error.
    pub fn request(&mut self, request: &Request) -> Result<Reply> {
        crate::keys::check_message(&self.name, &wire::admin::AdminMsg::Request(request.clone()).into())?;
        let ask = |c: &mut Connection| Ok(Some(c.request(request.clone())?).filter(|reply| *reply != Reply::NotLeader));
        match self.call(Connection::serves_admin_requests, ask)? {
            Reply::Refused(why) => bail!("{why}"),
            reply => Ok(reply),
        }
    }
    /// Like [`Self::request`], for nodes, groups and locks.
    pub fn query(&mut self, query: &Query) -> Result<Answer> {
        crate::keys::check_message(&self.name, &wire::coordination::CoordinationMsg::Query(query.clone()).into())?;
        match self.call(Connection::serves_nodes, |c| c.query_nodes(query.clone()))? {
            // The node's state forbids the change.
            Answer::Refused(why) if matches!(query, Query::Remove { .. } | Query::Unfence { .. }) => {
                bail_as!(InUse, "{why}")
            }
            Answer::Refused(why) => bail!("{why}"),
            answer => Ok(answer),
        }
    }
    /// Sends [`Query::ReplaceClient`], or the stricter query that an older leader has instead.
    pub fn replace_client(&mut self, client: types::Incarnation) -> Result<Answer> {
        let is_known = self.call(Connection::serves_nodes, |c| Ok(Some(c.serves_partial_fences())))?;
        self.query(&if is_known { Query::ReplaceClient { client } } else { Query::FenceClient { client } })
    }
    /// Repeats a request until its work is done.
    pub fn complete(&mut self, query: &Query, timeout: Option<Duration>, observer: &dyn Observer) -> Result<()> {
        let (started, mut reported) = (Instant::now(), None::<FenceDelay>);
        loop {
            match self.query(query)? {
                Answer::Done => return Ok(()),
                Answer::Pending(delay) if timeout.is_some_and(|timeout| started.elapsed() > timeout) => {
                    let cause = delay.map_or("the request is not committed yet".into(), |delay| explain_delay(&delay));
                    bail_as!(TimedOut, "timed out, because {cause}. The fence continues; see `pstorage node list`");
                }
                Answer::Pending(Some(delay))
                    if started.elapsed() > NOTICE_AFTER && reported.as_ref() != Some(&delay) =>
                {
                    observer.status(&format!("waiting, because {}", explain_delay(&delay)));
                    reported = Some(delay);
                }
                Answer::Pending(_) => std::thread::sleep(COMPLETION_INTERVAL),
                other => bail!("unexpected reply from the cluster: {other:?}"),
            }
        }
    }
    /// Returns the nodes, and the totals of their groups and locks.
    pub fn overview(&mut self) -> Result<Overview> {
        match self.query(&Query::Overview)? {
            Answer::Overview(overview) => Ok(overview),
            other => bail!("unexpected reply from the cluster: {other:?}"),
        }
    }
    /// Runs `ask` on the leader's connection until it has a result. `None` means that the server no longer leads.
    pub fn call<T>(
        &mut self,
        is_supported: fn(&Connection) -> bool,
        mut ask: impl FnMut(&mut Connection) -> Result<Option<T>>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            let snapshot = if self.monitor.leader().is_none() { Some(self.monitor.poll_servers()?) } else { None };
            if let Some(leader) = self.monitor.leader().filter(|c| !is_supported(c)) {
                bail_as!(
                    Unsupported,
                    "the metadata leader of cluster `{}` runs release {}, which does not have this command; upgrade \
                     the metadata servers first",
                    self.name,
                    leader.release()
                );
            }
            let error = match self.monitor.leader().map(&mut ask) {
                Some(Ok(Some(reply))) => return Ok(reply),
                Some(Ok(None)) | None => None,
                Some(Err(e)) => Some(e),
            };
            self.monitor.forget_leader();
            match (error, snapshot) {
                _ if started.elapsed() < LEADER_TIMEOUT => std::thread::sleep(POLL_INTERVAL),
                (Some(e), _) => return Err(e),
                (None, Some(snapshot)) => return Err(NoQuorum::from_snapshot(&self.name, &snapshot).into()),
                (None, None) => {}
            }
        }
    }
    /// It needs a server key.
    pub fn has_ha_configuration(&mut self) -> Result<bool> {
        let ask = |c: &mut Connection| match c.serves_ha() {
            true => Ok(c.read_ha(wire::ha::Revision(0))?.map(|update| update.configuration.is_some())),
            false => Ok(Some(false)),
        };
        self.call(|_| true, ask)
    }
    pub fn monitor(&mut self) -> &mut Monitor {
        &mut self.monitor
    }
    /// Sends a request whose reply is the status.
    pub fn status(&mut self, request: &Request) -> Result<MetadataStatus> {
        match self.request(request)? {
            Reply::Status(status) => Ok(*status),
            _ => bail!("unexpected reply from the cluster: expected the metadata status"),
        }
    }
}

/// Fails if this host's key does not allow administration.
pub fn require_server_key(name: &str) -> Result<()> {
    crate::keys::check_administrator(crate::keys::find(name)?.as_ref())
}

/// Says why a fence is waiting, with the remedy if there is one.
pub fn explain_delay(delay: &FenceDelay) -> String {
    match delay {
        FenceDelay::ChunkServers(_) => {
            format!(
                "{delay}: start one of them, or switch the host off and run `pstorage node fence NODE --powered-off`"
            )
        }
        _ => delay.to_string(),
    }
}

/// The error for an answer that does not fit its query.
pub fn unexpected(answer: &Answer) -> anyhow::Error {
    anyhow::anyhow!("unexpected reply from the cluster: {answer:?}")
}
