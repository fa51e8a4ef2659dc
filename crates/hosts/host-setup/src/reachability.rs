//! Tests the network between a joining host and the cluster in both directions, before any data depends on it. The tests
//! carry more than a jumbo frame each way, so a path that drops only large packets fails too.

use crate::host_config::HostConfig;
use anyhow::Result;
use manage::Cluster;
use manage::hosts::{PortCheck, Topology, Watcher};
use session::cluster::{ClusterSpec, client_address, peer_address};
use session::monitor::Connection;
use session::observer::Observer;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};
use types::ClusterId;
use wire::Msg;
use wire::reach::{PING_PADDING, ReachMsg};
use wire::status::CsReport;

/// It allows for two lost SYN packets.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The host managers of earlier releases never answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const THREADS_MAX: usize = 64;
const REQUESTED_PORTS_MAX: usize = 8;
const FAILURES_SHOWN: usize = 4;

/// Runs `test` on all items concurrently, and returns its complaints.
fn failures<T: Sync>(items: &[T], test: impl Fn(&T) -> Option<String> + Sync) -> Vec<String> {
    let run = |batch: &[T]| {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(batch.iter().map(|item| scope.spawn(|| test(item))));
            Vec::from_iter(threads.into_iter().filter_map(|thread| thread.join().ok().flatten()))
        })
    };
    items.chunks(THREADS_MAX).flat_map(run).collect()
}

fn set_timeouts(stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT)).and_then(|()| stream.set_write_timeout(Some(TIMEOUT)))
}

fn test_echo(address: &SocketAddr) -> Option<String> {
    let mut data = [0; PING_PADDING];
    let mut stream = match TcpStream::connect_timeout(address, TIMEOUT) {
        Ok(stream) => stream,
        Err(e) => return Some(format!("{address} ({e})")),
    };
    let echoed =
        set_timeouts(&stream).and_then(|()| stream.write_all(&data)).and_then(|()| stream.read_exact(&mut data));
    echoed.err().map(|_| format!("{address} (large packets are lost)"))
}

fn echo(mut stream: TcpStream) -> io::Result<()> {
    let mut data = [0; PING_PADDING];
    set_timeouts(&stream)?;
    stream.read_exact(&mut data)?;
    stream.write_all(&data)
}

/// Answers the requests of joining hosts. The hosts with a metadata server are enough for that.
pub(crate) fn answer(cluster: &Cluster, own: &str, topology: &Topology) -> Result<()> {
    let has_mds = topology.host(own).is_some_and(|host| !host.mds.is_empty());
    for (host, check) in topology.port_checks.iter().filter(|(host, _)| has_mds && host != own) {
        if let PortCheck::Requested(addresses) = check {
            let failures = failures(&addresses[..addresses.len().min(REQUESTED_PORTS_MAX)], test_echo);
            cluster.hosts().set_port_check(host, Some(&PortCheck::Answered { by: own.into(), failures }))?;
        }
    }
    Ok(())
}

/// Returns the running servers of other hosts that this host cannot use.
fn test_outbound(config: &HostConfig, topology: &Topology) -> Result<Vec<String>> {
    let (report, id) = (&topology.report, ClusterId(u128::from_str_radix(&topology.report.id, 16)?));
    let remote = |text: &str| text.parse::<SocketAddr>().ok().filter(|address| address.ip() != config.address);
    let mds = report.mds.iter().filter(|mds| mds.alive).filter_map(|mds| remote(&mds.addr));
    let ports = mds.flat_map(|a| [Some(a), config.is_storage_host().then(|| peer_address(a))]).flatten();
    let mut all = failures(&Vec::from_iter(ports), |address| {
        TcpStream::connect_timeout(address, TIMEOUT).err().map(|e| format!("{address} ({e})"))
    });
    all.extend(failures(&report.cs, |cs: &CsReport| {
        let address = remote(&cs.addr).filter(|_| cs.alive)?;
        let is_pong = |reply| matches!(reply, Msg::Reach(ReachMsg::Pong { .. })).then_some(());
        match Connection::open_chunk_server(&config.cluster, &[address], id, cs.id) {
            Ok(mut line) if line.serves_pings() => {
                line.call(ReachMsg::ping().into(), is_pong).err().map(|_| format!("{address} (large packets are lost)"))
            }
            Ok(_) => None,
            Err(e) => Some(format!("{address} ({e:#})")),
        }
    }));
    Ok(all)
}

/// Has another host connect to the ports that this host's servers will use. Returns its name and the failures.
fn test_inbound(
    cluster: &Cluster,
    watcher: &mut Watcher,
    config: &HostConfig,
) -> Result<Option<(String, Vec<String>)>> {
    let (range, mds) = (daemon::chunk_server_ports(), config.mds_address());
    let listen = |port: &u16| TcpListener::bind((config.address, *port)).ok();
    let fixed = [mds.port(), client_address(mds).port()].map(|port| listen(&port));
    let ends = [range.iter().find_map(listen), range.iter().rev().find_map(listen)];
    let listeners = Vec::from_iter(fixed.into_iter().chain(ends).flatten());
    listeners.iter().try_for_each(|listener| listener.set_nonblocking(true))?;
    let addresses = listeners.iter().map(TcpListener::local_addr).collect::<io::Result<_>>()?;
    cluster.hosts().set_port_check(&config.name, Some(&PortCheck::Requested(addresses)))?;
    let (started, mut answer, mut served) = (Instant::now(), None, 0);
    while answer.is_none() && started.elapsed() < ANSWER_TIMEOUT {
        for (stream, _) in listeners.iter().filter_map(|listener| listener.accept().ok()) {
            served += 1;
            if served <= THREADS_MAX {
                std::thread::Builder::new().name("echo".into()).spawn(move || echo(stream))?;
            }
        }
        std::thread::sleep(POLL_INTERVAL);
        if watcher.has_changed()? {
            answer = watcher.poll()?.port_checks.into_iter().find_map(|(host, check)| match check {
                PortCheck::Answered { by, failures } if host == config.name => Some((by, failures)),
                _ => None,
            });
        }
    }
    cluster.hosts().set_port_check(&config.name, None)?;
    Ok(answer)
}

fn list(failures: &[String]) -> String {
    let more = failures.len().saturating_sub(FAILURES_SHOWN);
    let shown = terminal::escape::text(&failures[..failures.len() - more].join(", ")).into_owned();
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}

/// Returns a description of each direction that does not work.
pub(crate) fn check(at: &ClusterSpec, config: &HostConfig, observer: &dyn Observer) -> Result<Vec<String>> {
    let (cluster, mut problems) = (Cluster::new(at.clone()), Vec::new());
    let mut watcher = cluster.hosts().watch()?;
    let topology = watcher.poll()?;
    let outbound = test_outbound(config, &topology)?;
    problems.extend((!outbound.is_empty()).then(|| format!("this host cannot reach {}", list(&outbound))));
    let has_tester = topology.hosts.iter().any(|host| host.name != config.name && host.mds.iter().any(|mds| mds.alive));
    if config.is_storage_host() && topology.policy.is_some() && has_tester && !topology.is_restoring() {
        match test_inbound(&cluster, &mut watcher, config)? {
            Some((_, failures)) if failures.is_empty() => {}
            Some((by, failures)) => {
                problems.push(format!("host {} cannot reach {}", terminal::escape::text(&by), list(&failures)))
            }
            None => observer.note("no other host has tested this host's ports; they may run an earlier release"),
        }
    }
    Ok(problems)
}
