//! Three members of Debian's etcd with their default settings, and locks on them.
//!
//! A lock is one transaction that creates a key with a lease if it is absent, and an unlock deletes the key. That is the
//! least work with which etcd can do it: its lock service also lists the waiters. All calls go to the leader. Field
//! numbers are those of etcd's `rpc.proto`.

use super::grpc::{Channel, Message};
use super::{IN_FLIGHT, lock_name};
use anyhow::{Context, Result, ensure};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::loopback::free_port;
use testkit::process::{Process, wait_until};

pub const PACKAGE: &str = "etcd-server";
const MEMBERS: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const LEASE_SECONDS: u64 = 3600;

/// A running cluster. Dropping it kills the members.
pub struct Etcd {
    _members: Vec<Process>,
    client_addresses: Vec<SocketAddr>,
}

fn call(address: SocketAddr, method: &str, request: &Message) -> Result<Message> {
    let mut channel = Channel::connect(address)?;
    channel.start(method, request, ());
    Ok(channel.finish().context(method.to_owned())?.1)
}

impl Etcd {
    /// Starts the members, with their data and logs in `dir`.
    pub fn start(dir: &Path) -> Result<Etcd> {
        let ports = || (0..MEMBERS).map(|_| free_port(Ipv4Addr::LOCALHOST)).collect::<Result<Vec<_>, _>>();
        let (client_addresses, peers) = (ports()?, ports()?);
        let cluster: Vec<String> = peers.iter().enumerate().map(|(i, peer)| format!("etcd{i}=http://{peer}")).collect();
        let mut members = Vec::new();
        for (i, (client, peer)) in client_addresses.iter().zip(&peers).enumerate() {
            let (name, client, peer) = (format!("etcd{i}"), format!("http://{client}"), format!("http://{peer}"));
            let mut command = Command::new("etcd");
            command
                .args(["--name", &name, "--initial-cluster", &cluster.join(",")])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .arg("--data-dir")
                .arg(dir.join(&name));
            members.push(Process::start(&name, command, &dir.join(format!("{name}.log")))?);
        }
        let etcd = Etcd { _members: members, client_addresses };
        wait_until("etcd to elect a leader", START_TIMEOUT, || etcd.leader().is_some())?;
        Ok(etcd)
    }

    fn leader(&self) -> Option<SocketAddr> {
        let is_leader = |status: Message| status.message(1).integer(2) == status.integer(4);
        let status = |address| call(address, "/etcdserverpb.Maintenance/Status", &Message::default());
        self.client_addresses.iter().copied().find(|address| status(*address).is_ok_and(is_leader))
    }

    /// Locks and unlocks for `time`, and returns the pairs per second.
    pub fn measure(&self, time: Duration) -> Result<f64> {
        let leader = self.leader().context("etcd has no leader")?;
        let grant = Message::default().with_integer(1, LEASE_SECONDS);
        let lease = call(leader, "/etcdserverpb.Lease/LeaseGrant", &grant)?.integer(2);
        let mut channel = Channel::connect(leader)?;
        let lock = |channel: &mut Channel<_>, number: u64| {
            let name = lock_name(number);
            let is_absent = Message::default().with_integer(2, 1).with_bytes(3, name.as_bytes()).with_integer(5, 0);
            let put = Message::default().with_bytes(1, name.as_bytes()).with_integer(3, lease);
            let then = Message::default().with_message(2, &put);
            let transaction = Message::default().with_message(1, &is_absent).with_message(2, &then);
            channel.start("/etcdserverpb.KV/Txn", &transaction, Some(name));
        };
        let (started, mut locks, mut pairs) = (Instant::now(), IN_FLIGHT, 0);
        (0..locks).for_each(|number| lock(&mut channel, number));
        while pairs < locks {
            let (locked, reply) = channel.finish()?;
            // The field is `succeeded` for a transaction, and the number of keys for a deletion.
            ensure!(reply.integer(2) == 1, "etcd refused a lock, or had lost it");
            if let Some(name) = locked {
                channel.start("/etcdserverpb.KV/DeleteRange", &Message::default().with_bytes(1, name.as_bytes()), None);
                continue;
            }
            pairs += 1;
            if started.elapsed() < time {
                lock(&mut channel, locks);
                locks += 1;
            }
        }
        Ok(pairs as f64 / started.elapsed().as_secs_f64())
    }
}
