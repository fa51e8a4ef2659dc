//! The network between hosts: a bridge with packet filters in its own namespace. It is isolated from the machine's
//! network, so addresses and names cannot collide, and it disappears with the namespace.
//!
//! The bridge drops packets silently, as a faulty switch would. Hosts see no link-down event, reset or error.

use super::init::Own;
use super::namespaces::Space;
use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};

/// The name of the bridge interface.
const BRIDGE: &str = "bridge0";
/// The address of the bridge itself, used by clients that run outside any host.
pub const BESIDE: Ipv4Addr = Ipv4Addr::new(192, 168, 0, 254);
/// The prefix length of the hosts' subnet.
const PREFIX: u8 = 24;
/// The nftables rules. `cut` holds the source and destination pairs whose packets are dropped, and `silent` the fully
/// isolated hosts. ARP still passes between a cut pair, because a failed address resolution would give the sender an
/// error.
const RULES: &str = "
table bridge links {
    set cut { type ipv4_addr . ipv4_addr; }
    set silent { type ipv4_addr; }
    chain on_arrival {
        type filter hook prerouting priority 0; policy accept;
        ip saddr . ip daddr @cut drop
        ip saddr @silent drop
        ip daddr @silent drop
        arp saddr ip @silent drop
        arp daddr ip @silent drop
    }
    chain from_beside {
        type filter hook output priority 0; policy accept;
        ip daddr @silent drop
        arp daddr ip @silent drop
    }
}
";

/// Returns the address of a host. Hosts are numbered from 1.
pub fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 0, u8::try_from(host).unwrap_or(u8::MAX))
}

/// The bridge and its packet filters.
#[derive(Debug)]
pub struct Links {
    space: Space,
}

impl Links {
    /// Creates a bridge without hosts, which logs to the file `log`.
    pub fn new(tool: &Path, log: &Path) -> Result<Links> {
        let own = Own { name: "bridge".into(), boot_id: crate::isolated_host::new_boot_id(), ..Own::default() };
        let links = Links { space: Space::begin(tool, &own, log)? };
        let ip = format!(
            "link set lo up\nlink add {BRIDGE} type bridge forward_delay 0\naddr add {BESIDE}/{PREFIX} dev {BRIDGE}\n\
             link set {BRIDGE} up\n"
        );
        feed(links.space.on_network("ip").args(["-batch", "-"]), &ip)?;
        feed(links.space.on_network("nft").args(["-f", "-"]), RULES)?;
        Ok(links)
    }
    /// Returns the bridge's namespaces, from which all hosts are reachable.
    pub fn space(&self) -> &Space {
        &self.space
    }
    /// Connects the host whose init process is `init_pid`. `generation` is the number of times the host has started.
    pub fn plug(&self, host: usize, generation: u32, init_pid: Pid) -> Result<()> {
        // Closing sockets keep the host's previous network namespace alive, where it would receive this host's packets
        // and reset its connections. An error means that the old link is already gone.
        if generation > 1 {
            let _ = feed(
                self.space.on_network("ip").args(["-batch", "-"]),
                &format!("link del host{host}-{}\n", generation - 1),
            );
        }
        // A host keeps its MAC address across restarts, so ARP caches stay valid.
        let port = format!("host{host}-{generation}");
        let ip = format!(
            "link add {port} type veth peer name eth0 address 02:00:00:00:00:{host:02x} netns {init_pid}\n\
             link set {port} master {BRIDGE} up\n"
        );
        feed(self.space.on_network("ip").args(["-batch", "-"]), &ip)?;
        let ip = format!("link set lo up\naddr add {}/{PREFIX} dev eth0\nlink set eth0 up\n", address(host));
        let network = format!("--net=/proc/{init_pid}/ns/net");
        feed(Command::new("nsenter").args([&network, "ip", "-batch", "-"]), &ip)
    }
    /// Limits both directions of a host's link to `megabits` per second with tc-tbf(8).
    pub fn narrow(&self, host: usize, generation: u32, inside: &Space, megabits: u32) -> Result<()> {
        [(&self.space, format!("host{host}-{generation}")), (inside, "eth0".into())].iter().try_for_each(
            |(space, end)| {
                let rule = format!("qdisc replace dev {end} root tbf rate {megabits}mbit burst 256kb latency 50ms\n");
                feed(space.on_network("tc").args(["-batch", "-"]), &rule)
            },
        )
    }
    /// Drops all packets from one host to another.
    pub fn cut(&self, from: usize, to: usize) -> Result<()> {
        self.element("add", "cut", &format!("{} . {}", address(from), address(to)))
    }
    /// Reverts [`Self::cut`].
    pub fn mend(&self, from: usize, to: usize) -> Result<()> {
        self.element("delete", "cut", &format!("{} . {}", address(from), address(to)))
    }
    /// Drops all packets to and from a host.
    pub fn silence(&self, host: usize) -> Result<()> {
        self.element("add", "silent", &address(host).to_string())
    }
    /// Reverts [`Self::isolate`].
    pub fn unsilence(&self, host: usize) -> Result<()> {
        self.element("delete", "silent", &address(host).to_string())
    }
    fn element(&self, verb: &str, set: &str, element: &str) -> Result<()> {
        // Adding an existing element succeeds, but deleting a missing one fails, so always add first.
        let add = format!("add element bridge links {set} {{ {element} }}\n");
        let all = if verb == "add" { add } else { format!("{add}{verb} element bridge links {set} {{ {element} }}\n") };
        feed(self.space.on_network("nft").args(["-f", "-"]), &all)
    }
}

/// Runs a command with `input` as its standard input. On failure, the error includes its standard error.
pub(super) fn feed(command: &mut Command, input: &str) -> Result<()> {
    let program = command.get_program().display().to_string();
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("failed to start {program}; is it installed?"))?;
    if let Some(mut pipe) = child.stdin.take() {
        // If the command exits without reading everything, its own error is reported below.
        let _ = pipe.write_all(input.as_bytes());
    }
    let out = child.wait_with_output().with_context(|| program.clone())?;
    if !out.status.success() {
        bail!("`{}` failed with {}: {}", input.trim(), out.status, String::from_utf8_lossy(&out.stderr).trim());
    }
    Ok(())
}
