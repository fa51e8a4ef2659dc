//! Finds the process on this host that has made a connection, and turns away those from before a fence.

use crate::{ConnectionLog, Stream};
use block::User;
use rustix::net::sockopt;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The clients that a gateway refuses after a fence of its node. They would repeat writes that must not take effect.
#[derive(Debug)]
pub struct Cutoff {
    /// `None` while no fence is known.
    time: Mutex<Option<Duration>>,
    refuses_unknown: bool,
    kept_volumes: Mutex<KeptVolumes>,
    record: PathBuf,
    log: Mutex<ConnectionLog>,
    refusals: Mutex<Refusals>,
}

/// Further clients appear only in the gateway's log.
const REPORTED_CLIENTS_MAX: usize = 256;

/// The first refusal of each client, which is identified as in [`Cutoff::decide`].
#[derive(Debug, Default)]
struct Refusals {
    clients: BTreeSet<Option<(u32, Duration)>>,
    unreported: Vec<String>,
}

/// The exclusive volumes that have kept their writer through a fence, by its process id and its start in milliseconds. Nothing
/// else has written them, so that process may repeat its writes.
pub type KeptVolumes = BTreeMap<(u32, u64), BTreeSet<String>>;

pub(crate) enum Admission {
    All,
    Only(BTreeSet<String>),
    Refused,
}

enum Client {
    Remote,
    Process(u32),
    /// On this host, but in a process that this one may not inspect.
    Unknown,
}

impl Cutoff {
    /// Refuses the processes that were running at `time` on the boot clock, and with `refuses_unknown` also the local clients
    /// whose process cannot be found. `record` is the file that an operator can remove to end that.
    pub fn new(time: Option<Duration>, refuses_unknown: bool, record: PathBuf) -> Cutoff {
        Cutoff {
            time: time.into(),
            refuses_unknown,
            kept_volumes: Mutex::default(),
            record,
            log: Mutex::default(),
            refusals: Mutex::default(),
        }
    }

    /// Takes note of a later fence.
    pub fn advance(&self, time: Duration) {
        *self.time.lock().unwrap_or_else(PoisonError::into_inner) = Some(time);
    }

    /// Whether a fence is known.
    pub fn is_set(&self) -> bool {
        self.time.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Admits processes from before the fence to these volumes. The server must enforce [`Stream::only_volumes`].
    pub fn set_kept_volumes(&self, volumes: KeptVolumes) {
        *self.kept_volumes.lock().unwrap_or_else(PoisonError::into_inner) = volumes;
    }

    /// Describes each client that has been refused for the first time since the last call.
    pub fn take_refusals(&self) -> Vec<String> {
        std::mem::take(&mut self.refusals.lock().unwrap_or_else(PoisonError::into_inner).unreported)
    }

    pub(crate) fn decide(&self, stream: &Stream) -> Admission {
        let Some(time) = *self.time.lock().unwrap_or_else(PoisonError::into_inner) else { return Admission::All };
        let client = match find_client(stream) {
            Client::Remote => return Admission::All,
            Client::Process(pid) => process_start(pid).map(|start| (pid, start)),
            Client::Unknown => None,
        };
        let kept = self.kept_volumes.lock().unwrap_or_else(PoisonError::into_inner);
        let cause = match client {
            Some((pid, start))
                if let Some(volumes) = kept.get(&(pid, milliseconds(start))).filter(|_| start <= time) =>
            {
                return Admission::Only(volumes.clone());
            }
            Some((pid, start)) if start <= time => format!(
                "process {pid}, which was running before the node was fenced and could repeat old writes; restart that \
                 process, or remove `{}` and restart the gateway",
                self.record.display()
            ),
            None if self.refuses_unknown => {
                "a client on this host whose process is not visible, and may be from before the \
                                             node was fenced; stop the guests from that time, and restart the gateway"
                    .into()
            }
            _ => return Admission::All,
        };
        self.log.lock().into_iter().for_each(|mut log| log.warn(format_args!("refused {cause}")));
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.clients.len() < REPORTED_CLIENTS_MAX && refusals.clients.insert(client) {
            refusals.unreported.push(cause);
        }
        Admission::Refused
    }
}

/// The resolution of [`process_start`], which rounds down.
pub const PROCESS_START_UNIT: Duration = Duration::from_millis(10);

impl Stream {
    /// Identifies the client.
    pub fn user(&self) -> User {
        match (find_client(self), self.peer()) {
            (Client::Process(pid), _) => User::Process { pid, start: process_start(pid).map_or(0, milliseconds) },
            (Client::Remote, Some(peer)) => User::Remote(peer.ip()),
            _ => User::Unknown,
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    time.as_millis() as u64
}

/// Returns true if the process of a [`User::Process`] is known to have ended.
pub fn has_exited(pid: u32, start: u64) -> bool {
    let Some(fields) = process_fields(pid) else {
        // The file may only be hidden.
        let pid = rustix::process::Pid::from_raw(pid.cast_signed());
        return pid.is_some_and(|pid| rustix::process::test_kill_process(pid) == Err(rustix::io::Errno::SRCH));
    };
    let is_zombie =
        fields.first().is_some_and(|state| state == "Z") && fields.get(17).is_some_and(|threads| threads == "1");
    is_zombie || start != 0 && process_start(pid).is_some_and(|actual| milliseconds(actual) != start)
}

/// Returns the fields of `/proc/PID/stat` from the state on.
fn process_fields(pid: u32) -> Option<Vec<String>> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The name of the program precedes them, and may contain any byte.
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    Some(fields.split_whitespace().map(String::from).collect())
}

/// Returns when a process was started, on the boot clock. Executing another program does not change that.
pub fn process_start(pid: u32) -> Option<Duration> {
    let ticks: u64 = process_fields(pid)?.get(19)?.parse().ok()?;
    Some(Duration::from_millis(ticks.checked_mul(1000)? / rustix::param::clock_ticks_per_second()))
}

fn find_client(stream: &Stream) -> Client {
    let Some(peer) = stream.peer() else {
        // This fails for a process outside this PID namespace.
        let pid = sockopt::socket_peercred(stream).map(|credentials| credentials.pid.as_raw_pid().cast_unsigned());
        return pid.map_or(Client::Unknown, Client::Process);
    };
    let Some(own) = stream.local() else { return Client::Unknown };
    match find_socket(peer, own) {
        Some(inode) => find_holder(inode).map_or(Client::Unknown, Client::Process),
        None if peer.ip().to_canonical().is_loopback() || peer.ip() == own.ip() => Client::Unknown,
        None => Client::Remote,
    }
}

/// Returns the inode of this host's TCP socket that is connected from `from` to `to`.
fn find_socket(from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let is_at = |field: &str, at: SocketAddr| parse_address(field) == Some((at.ip().to_canonical(), at.port()));
    let tables = ["tcp", "tcp6"].into_iter().filter_map(|name| fs::read_to_string(format!("/proc/net/{name}")).ok());
    tables.collect::<String>().lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, _, _, _, _, _, _, inode, ..] if is_at(local, from) && is_at(remote, to) => {
            inode.parse().ok()
        }
        _ => None,
    })
}

/// The kernel prints an address as hexadecimal 32-bit words in the host's byte order.
fn parse_address(field: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = field.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..words.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let address = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(&*bytes).map(IpAddr::from));
    Some((address.ok()?.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

fn find_holder(inode: u64) -> Option<u32> {
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let mut pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(|pid: &u32| {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Listener;
    use std::net::TcpStream;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    #[test]
    fn a_process_from_before_the_cutoff_is_refused_on_every_kind_of_socket() {
        let start = process_start(std::process::id()).unwrap();
        let path = std::env::temp_dir().join(format!("pstorage-cutoff-{}.sock", std::process::id()));
        for (time, is_admitted) in [(start, false), (start - PROCESS_START_UNIT, true)] {
            // An unknown process would get the opposite result.
            let cutoff = Arc::new(Cutoff::new(Some(time), is_admitted, PathBuf::new()));
            let unix = Listener::unix(&path).unwrap().with_cutoff(Some(cutoff.clone()));
            let _client = UnixStream::connect(&path).unwrap();
            assert_eq!(unix.accept().unwrap().is_some(), is_admitted);
            let tcp = Listener::tcp(([127, 0, 0, 1], 0).into()).unwrap().with_cutoff(Some(cutoff));
            let _client = TcpStream::connect(tcp.address().unwrap()).unwrap();
            assert_eq!(tcp.accept().unwrap().is_some(), is_admitted);
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn addresses_of_both_families_are_parsed() {
        let parsed = |field| parse_address(field).map(|at| SocketAddr::from(at).to_string());
        assert_eq!(parsed("0100007F:2A39").unwrap(), "127.0.0.1:10809");
        assert_eq!(parsed("0000000000000000FFFF00000100007F:0001").unwrap(), "127.0.0.1:1");
        assert_eq!(parsed("00000000000000000000000001000000:0001").unwrap(), "[::1]:1");
        assert_eq!(parsed("local_address"), None);
    }
}
