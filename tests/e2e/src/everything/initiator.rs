//! An initiator outside the hosts, which repeats each request until a gateway has completed it.

use super::site::{Site, TIMEOUT};
use anyhow::{Context, Result};
use nix::sys::socket::{setsockopt, sockopt};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use testkit::block_client::{BlockClient, IscsiClient, NbdClient, Request};
use testkit::hosts::address;

pub const TARGET: &str = "iqn.2026-01.test.pstorage:soak";
pub const INITIATOR: &str = "iqn.2026-01.test.pstorage:initiator";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// It must exceed the time in which a failed gateway is fenced.
const PATH_TIMEOUT: Duration = Duration::from_secs(15);
/// One write in this many has FUA.
const FUA_INTERVAL: u64 = 16;

#[derive(Clone, Copy)]
pub enum Route {
    /// The gateway of one host, for which the initiator waits.
    Nbd(usize),
    /// Two paths, of which the initiator uses the first until it fails.
    Iscsi([usize; 2]),
}

enum Pending {
    Read { offset: u64, length: u32 },
    Write { offset: u64, data: Vec<u8> },
    Flush,
}

pub struct Initiator {
    site: Arc<Site>,
    volume: &'static str,
    route: Route,
    /// While it is set, all writes that have completed are also flushed.
    is_synchronous: Arc<AtomicBool>,
    connection: Option<Box<dyn BlockClient + Send>>,
    unsent: BTreeMap<u16, Pending>,
    in_flight: BTreeMap<u16, Pending>,
    writes: u64,
}

impl Initiator {
    pub fn new(site: Arc<Site>, volume: &'static str, route: Route, is_synchronous: Arc<AtomicBool>) -> Initiator {
        site.monitor.add_probe(volume, true);
        let (unsent, in_flight) = Default::default();
        Initiator { site, volume, route, is_synchronous, connection: None, unsent, in_flight, writes: 0 }
    }

    fn connect(&self) -> Result<Box<dyn BlockClient + Send>> {
        let (host, port, timeout) = match self.route {
            Route::Nbd(host) => (host, 10809, TIMEOUT),
            Route::Iscsi([host, _]) => (host, 3260, PATH_TIMEOUT),
        };
        let portal = SocketAddr::from((address(host), port));
        let connect = || Ok(TcpStream::connect_timeout(&portal, CONNECT_TIMEOUT)?);
        let socket = self.site.with_hosts(|hosts| hosts.bridge().run_in_network(connect))?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_nodelay(true)?;
        // Without these, the initiator would not notice that the gateway's host has lost its power.
        setsockopt(&socket, sockopt::KeepAlive, &true)?;
        setsockopt(&socket, sockopt::TcpKeepIdle, &5)?;
        setsockopt(&socket, sockopt::TcpKeepInterval, &2)?;
        setsockopt(&socket, sockopt::TcpUserTimeout, &(PATH_TIMEOUT.as_millis() as u32))?;
        Ok(match self.route {
            Route::Nbd(_) => Box::new(NbdClient::open(socket, self.volume)?),
            Route::Iscsi(_) => Box::new(IscsiClient::log_in(socket, INITIATOR, TARGET, 0)?),
        })
    }

    fn try_receive(&mut self) -> Result<(u16, Vec<u8>)> {
        let mut connection = self.connection.take().map_or_else(|| self.connect(), Ok)?;
        let is_synchronous = self.is_synchronous.load(SeqCst);
        while let Some((tag, pending)) = self.unsent.pop_first() {
            let request = match &pending {
                Pending::Read { offset, length } => Request::Read { offset: *offset, length: *length },
                Pending::Write { offset, data } => {
                    self.writes += 1;
                    Request::Write {
                        offset: *offset,
                        data,
                        fua: is_synchronous || self.writes.is_multiple_of(FUA_INTERVAL),
                    }
                }
                Pending::Flush => Request::Flush,
            };
            connection.submit(tag, request);
            self.in_flight.insert(tag, pending);
        }
        let (tag, data) = connection.receive()?;
        if is_synchronous && self.in_flight.len() == 1 {
            connection.run(Request::Flush)?;
        }
        self.in_flight.remove(&tag).context("the reply is for no request")?;
        self.connection = Some(connection);
        Ok((tag, data))
    }
}

impl BlockClient for Initiator {
    fn submit(&mut self, tag: u16, request: Request<'_>) {
        let pending = match request {
            Request::Read { offset, length } => Pending::Read { offset, length },
            Request::Write { offset, data, .. } => Pending::Write { offset, data: data.into() },
            Request::Flush => Pending::Flush,
        };
        self.unsent.insert(tag, pending);
    }

    fn receive(&mut self) -> Result<(u16, Vec<u8>)> {
        let site = self.site.clone();
        site.retry(self.volume, || {
            let host = if let Route::Nbd(host) = self.route { Some(host) } else { None };
            site.monitor.attempt(self.volume, host, || self.try_receive()).inspect_err(|_| {
                self.unsent.append(&mut self.in_flight);
                if let Route::Iscsi(paths) = &mut self.route {
                    paths.reverse();
                }
            })
        })
    }
}
