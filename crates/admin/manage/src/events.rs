//! The cluster's event log, of which the metadata servers retain the last 1024 events, and its audit log.

use crate::{Cluster, ErrorKind, Result};
use session::ensure_as;
use session::link::Link;
use session::monitor::{Connection, check_monitor};
use session::records;
use std::time::Duration;
use terminal::compat::EVENT_KINDS;
use wire::names::{MetaOp, XattrMode};
use wire::volume::status::AUDIT_LEVEL;
use wire::volume::{HOSTS_DIRECTORY, WEB_EVENTS_FILE, WEB_EVENTS_MAX, WEB_EVENTS_XATTR};

pub use wire::events::{Kind, Severity};
pub use wire::status::EventReport;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A command has done its work when it records that, so it does not wait for a leader.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// A long action must not displace the user and the volume.
const ACTION_BYTES_MAX: usize = 500;
/// A full batch must fit into an extended attribute.
const WEB_EVENT_BYTES_MAX: usize = 1024;

/// The default selects all events. Times are in nanoseconds since 1970.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The lowest severity.
    pub severity: Option<Severity>,
    pub kinds: Vec<Kind>,
    pub since: Option<i64>,
    /// Exclusive.
    pub until: Option<i64>,
    /// Only so many of the latest events that the log has now.
    pub last: Option<usize>,
    /// Only the events about this volume. The metadata servers select them, so [`Self::fetch`] applies this.
    pub volume: Option<String>,
    /// Reads the audit log instead of the event log. It has its own sequence numbers.
    pub is_audit: bool,
}

impl Filter {
    /// Returns the candidates for [`Self::matches`] that have sequence numbers above `after`.
    pub fn fetch(&self, link: &mut Link, after: u64) -> anyhow::Result<Vec<EventReport>> {
        if self.volume.is_none() && !self.is_audit {
            return link.events(after);
        }
        let name = link.at.name()?.to_owned();
        check_monitor(&name)?;
        // That is the leader, if there is one.
        let first = types::MdsId(link.status()?.answered_by);
        let mut servers = link.group.peer_addresses();
        servers.sort_by_key(|(id, _)| *id != first);
        let ask = |address| {
            let addresses = link.group.address_book.expand_metadata_servers(vec![address]);
            self.fetch_from(&mut Connection::open(&name, &addresses, Some(link.cluster))?, after)
        };
        let mut result = Err(anyhow::anyhow!("the cluster has no known metadata server"));
        for (_, address) in servers {
            result = result.or_else(|_| ask(address));
        }
        result
    }

    fn fetch_from(&self, server: &mut Connection, after: u64) -> anyhow::Result<Vec<EventReport>> {
        if let Some(volume) = self.volume.as_ref().filter(|_| !self.is_audit) {
            ensure_as!(
                Unsupported,
                server.serves_volume_status(),
                "metadata servers of release {} cannot select the events of a volume; upgrade them first",
                server.release()
            );
            return server.volume_events(volume, after);
        }
        ensure_as!(
            Unsupported,
            server.serves_audit_log(),
            "metadata servers of release {} keep no audit log; upgrade them first",
            server.release()
        );
        // A reader that follows the log needs every new record.
        let wanted = self.last.filter(|_| after == 0);
        server.audit_log(self.volume.as_deref(), after, |events| {
            wanted.is_some_and(|count| events.iter().filter(|event| self.matches(event)).count() >= count)
        })
    }

    pub fn matches(&self, event: &EventReport) -> bool {
        let severity = || Severity::ALL.into_iter().find(|severity| severity.name() == event.severity);
        self.severity.is_none_or(|least| severity().is_none_or(|severity| severity >= least))
            && (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind.name() == event.kind))
            && self.since.is_none_or(|time| event.time >= time)
            && self.until.is_none_or(|time| event.time < time)
    }

    /// Returns the selected events among those that the log has now.
    pub fn select(&self, mut events: Vec<EventReport>) -> Vec<EventReport> {
        events.retain(|event| self.matches(event));
        events.split_off(self.last.map_or(0, |count| events.len().saturating_sub(count)))
    }
}

/// An event of the dashboard or of a command.
#[derive(Clone, Debug)]
pub struct WebEvent {
    /// One of the kinds for web requests, web users, notifications and commands. The leader ignores others.
    pub kind: Kind,
    /// The user or the channel that it concerns. It may be empty.
    pub subject: String,
    pub text: String,
}

impl WebEvent {
    fn line(&self) -> String {
        let subject = self.subject.replace(|c: char| c.is_whitespace() || c.is_control(), "_");
        let mut line = wire::events::format_line(self.kind, subject, self.text.replace(char::is_control, " "));
        line.truncate(line.floor_char_boundary(WEB_EVENT_BYTES_MAX));
        line + "\n"
    }
}

/// See [`Cluster::events`].
pub struct Events<'a>(pub(crate) &'a Cluster);

impl Events<'_> {
    /// Returns events, oldest first. It works without a leader.
    pub fn list(&self, filter: &Filter) -> Result<Vec<EventReport>> {
        let deadline = self.0.deadline();
        let mut link = Link::open_for_queries(&self.0.at, CONNECT_TIMEOUT)?;
        link.set_deadline(deadline);
        Ok(filter.select(filter.fetch(&mut link, 0)?))
    }

    /// Adds events to the log. It needs a server key. A leader of release 0.3 ignores them.
    pub fn log_web(&self, events: &[WebEvent]) -> Result<()> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| send(link, events))
    }

    /// Adds a command that has destroyed something to the audit log, with this process's user and host. `operation` is the id of
    /// its operation. It does nothing without a cluster, a server key or an audit log.
    pub fn log_command(&self, operation: &str, action: &str, volumes: &[String]) -> Result<()> {
        if self.0.require_server_key().is_err() {
            return Ok(());
        }
        let action = &action[..action.floor_char_boundary(ACTION_BYTES_MAX)];
        let mut text = format!("{action}: {} on {}: done", session::describe_user(), session::host_name());
        // The page of a volume finds its events by this path.
        for volume in volumes {
            text += &format!(", for /volumes/{volume}");
        }
        let event = WebEvent { kind: Kind::Command, subject: operation.into(), text };
        self.0.clone().with_timeout(COMMAND_TIMEOUT).with_link(|link| {
            match records::require_level(link, AUDIT_LEVEL, "the audit log") {
                Err(e) if ErrorKind::of(&e) == ErrorKind::Unsupported => Ok(()),
                checked => checked.and_then(|()| send(link, &[event])),
            }
        })
    }
}

fn send(link: &mut Link, events: &[WebEvent]) -> anyhow::Result<()> {
    let ino = match records::find(link, HOSTS_DIRECTORY, WEB_EVENTS_FILE)? {
        Some(ino) => ino,
        None => records::create(link, HOSTS_DIRECTORY, WEB_EVENTS_FILE)?,
    };
    for batch in events.chunks(WEB_EVENTS_MAX) {
        let value = String::from_iter(batch.iter().map(WebEvent::line)).into_bytes();
        link.meta(MetaOp::Setxattr { ino, name: WEB_EVENTS_XATTR.into(), value, mode: XattrMode::Either })??;
    }
    Ok(())
}

/// Parses the name of a severity in any case. The long names are accepted too.
pub fn parse_severity(text: &str) -> Option<Severity> {
    let is_named = |severity: &Severity| {
        [severity.name(), long_name(*severity)].iter().any(|name| name.eq_ignore_ascii_case(text))
    };
    Severity::ALL.into_iter().find(is_named)
}

pub fn long_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Info => "information",
        Severity::Warn => "warning",
        Severity::Err => "error",
    }
}

/// Parses the standard or the stored name of a kind, in any case.
pub fn parse_kind(text: &str) -> Option<Kind> {
    Kind::from_name(EVENT_KINDS.old(&text.to_ascii_lowercase()))
}
