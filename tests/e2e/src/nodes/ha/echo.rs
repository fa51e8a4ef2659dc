//! A UDP service on a virtual address, and a client that measures its outages.

use crate::nodes::{TIMEOUT, now};
use anyhow::{Context, Result, bail};
use std::net::UdpSocket;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use testkit::hosts::Hosts;

pub const ADDRESS: &str = "192.168.0.100";
const PORT: u16 = 7000;
const INTERVAL: Duration = Duration::from_millis(10);

/// Answers each datagram with the host name, the process id and the start time.
pub fn serve() -> Result<ExitCode> {
    let socket = UdpSocket::bind((ADDRESS, PORT))?;
    let reply = format!("{} {} {}", nix::unistd::gethostname()?.display(), std::process::id(), now());
    loop {
        let _ = socket.recv_from(&mut [0]).and_then(|(_, client)| socket.send_to(reply.as_bytes(), client));
    }
}

#[derive(Clone, PartialEq)]
pub struct Instance {
    pub host: usize,
    pub pid: u32,
    started: String,
}

impl Instance {
    fn parse(reply: &str) -> Option<Instance> {
        let [host, pid, started] = reply.strip_prefix("host")?.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Instance { host: host.parse().ok()?, pid: pid.parse().ok()?, started: started.into() })
    }
}

pub struct Client(Receiver<(Instant, Instance)>);

impl Client {
    pub fn start(hosts: &Hosts) -> Result<Client> {
        let socket = hosts.bridge().run_in_network(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        let (requests, (sender, replies)) = (socket.try_clone()?, channel());
        let receiver = std::thread::spawn(move || {
            let mut reply = [0; 64];
            while let Ok(length) = socket.recv(&mut reply) {
                let instance = Instance::parse(&String::from_utf8_lossy(&reply[..length]));
                if instance.is_some_and(|instance| sender.send((Instant::now(), instance)).is_err()) {
                    break;
                }
            }
        });
        std::thread::spawn(move || {
            while !receiver.is_finished() {
                let _ = requests.send_to(b"?", (ADDRESS, PORT));
                std::thread::sleep(INTERVAL);
            }
        });
        Ok(Client(replies))
    }

    /// Passes the running instance to `disrupt`, and returns the time from its last reply to the first of another.
    pub fn measure(&self, disrupt: impl FnOnce(&Instance) -> Result<()>) -> Result<(Duration, Instance)> {
        self.0.try_iter().for_each(drop);
        let (mut last, old) = self.0.recv_timeout(TIMEOUT).context("the service does not answer")?;
        let started = Instant::now();
        disrupt(&old)?;
        while started.elapsed() < TIMEOUT {
            match self.0.recv_timeout(TIMEOUT).context("the service has not returned")? {
                (at, instance) if instance == old => last = at,
                (at, _) => return Ok((at - last, old)),
            }
        }
        bail!("the service was never replaced")
    }
}
