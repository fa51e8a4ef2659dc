//! The network between hosts: a bridge with packet filters in its own namespace. It is isolated from the machine's
//! network, so addresses and names cannot collide, and it disappears with the namespace.
//!
//! The bridge drops packets silently, as a faulty switch would. Hosts see no link-down event, reset or error. An optional
//! second bridge connects the same hosts on another subnet.

use super::init::HostIdentity;
use super::namespaces::Namespaces;
use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};

/// The name of the bridge interface.
pub(super) const BRIDGE: &str = "bridge0";
const SECOND_BRIDGE: &str = "bridge1";
/// The address of the bridge itself, used by clients that run outside any host.
pub const BRIDGE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 0, 254);
/// The prefix length of the hosts' subnet.
const PREFIX_LENGTH: u8 = 24;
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

/// One of the two networks. Hosts have only the first, unless [`super::Hosts::with_two_networks`] created them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Network {
    First,
    Second,
}
impl Network {
    pub const BOTH: [Network; 2] = [Network::First, Network::Second];
    /// Returns the address of a host on this network.
    pub fn address(self, host: usize) -> Ipv4Addr {
        let [a, b, _, d] = address(host).octets();
        Ipv4Addr::new(a, b, self as u8, d)
    }
    /// Returns the name of a host's interface to this network.
    pub fn interface(self) -> String {
        format!("eth{}", self as u8)
    }
}

/// The bridges and their packet filters.
#[derive(Debug)]
pub struct Links {
    namespaces: Namespaces,
    networks: &'static [Network],
}

impl Links {
    /// Creates a bridge without hosts, which logs to the file `log`.
    pub fn new(tool: &Path, log: &Path, networks: &'static [Network]) -> Result<Links> {
        let own = HostIdentity {
            name: "bridge".into(),
            boot_id: crate::isolated_host::new_boot_id(),
            ..HostIdentity::default()
        };
        let links = Links { namespaces: Namespaces::create(tool, &own, log)?, networks };
        let ip = format!(
            "link set lo up\nlink add {BRIDGE} type bridge forward_delay 0\naddr add {BRIDGE_ADDRESS}/{PREFIX_LENGTH} dev {BRIDGE}\n\
             link set {BRIDGE} up\nlink add {SECOND_BRIDGE} type bridge forward_delay 0\nlink set {SECOND_BRIDGE} up\n"
        );
        run_with_input(links.namespaces.network_command("ip").args(["-batch", "-"]), &ip)?;
        run_with_input(links.namespaces.network_command("nft").args(["-f", "-"]), RULES)?;
        Ok(links)
    }
    /// Returns the bridge's namespaces, from which all hosts are reachable.
    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }
    /// Connects the host whose init process is `init_pid`. `generation` is the number of times the host has started.
    pub fn connect(&self, host: usize, generation: u32, init_pid: Pid) -> Result<()> {
        self.networks.iter().try_for_each(|network| self.connect_to(*network, host, generation, init_pid))
    }
    fn connect_to(&self, network: Network, host: usize, generation: u32, init_pid: Pid) -> Result<()> {
        let (bridge, prefix) = if network == Network::First { (BRIDGE, "host") } else { (SECOND_BRIDGE, "second") };
        let (interface, index, address) = (network.interface(), network as u8, network.address(host));
        // Closing sockets keep the host's previous network namespace alive, where it would receive this host's packets
        // and reset its connections. An error means that the old link is already gone.
        if generation > 1 {
            let _ = run_with_input(
                self.namespaces.network_command("ip").args(["-batch", "-"]),
                &format!("link del {prefix}{host}-{}\n", generation - 1),
            );
        }
        // A host keeps its MAC address across restarts, so ARP caches stay valid.
        let port = format!("{prefix}{host}-{generation}");
        let ip = format!(
            "link add {port} type veth peer name {interface} address 02:00:00:00:{index:02x}:{host:02x} netns {init_pid}\n\
             link set {port} master {bridge} up\n"
        );
        run_with_input(self.namespaces.network_command("ip").args(["-batch", "-"]), &ip)?;
        let ip =
            format!("link set lo up\naddr add {address}/{PREFIX_LENGTH} dev {interface}\nlink set {interface} up\n");
        let network = format!("--net=/proc/{init_pid}/ns/net");
        run_with_input(Command::new("nsenter").args([&network, "ip", "-batch", "-"]), &ip)
    }
    /// Limits both directions of a host's link to `megabits` per second with tc-tbf(8).
    pub fn limit_bandwidth(&self, host: usize, generation: u32, inside: &Namespaces, megabits: u32) -> Result<()> {
        [(&self.namespaces, format!("host{host}-{generation}")), (inside, "eth0".into())].iter().try_for_each(
            |(space, end)| {
                let rule = format!("qdisc replace dev {end} root tbf rate {megabits}mbit burst 256kb latency 50ms\n");
                run_with_input(space.network_command("tc").args(["-batch", "-"]), &rule)
            },
        )
    }
    /// Drops all packets from one host to another.
    pub fn cut(&self, from: usize, to: usize) -> Result<()> {
        self.update_set("add", "cut", &self.on_all_networks(|n| format!("{} . {}", n.address(from), n.address(to))))
    }
    /// Reverts [`Self::cut`].
    pub fn heal(&self, from: usize, to: usize) -> Result<()> {
        self.update_set("delete", "cut", &self.on_all_networks(|n| format!("{} . {}", n.address(from), n.address(to))))
    }
    /// Cuts or heals both directions between two groups of hosts, all at the same moment.
    pub fn set_partition(&self, [first, second]: [&[usize]; 2], is_cut: bool) -> Result<()> {
        let pairs = first.iter().flat_map(|a| second.iter().flat_map(move |b| [(*a, *b), (*b, *a)]));
        let elements =
            pairs.map(|(from, to)| self.on_all_networks(|n| format!("{} . {}", n.address(from), n.address(to))));
        self.update_set(if is_cut { "add" } else { "delete" }, "cut", &Vec::from_iter(elements).join(", "))
    }
    /// Drops all packets to and from a host.
    pub fn isolate(&self, host: usize) -> Result<()> {
        self.update_set("add", "silent", &self.on_all_networks(|n| n.address(host).to_string()))
    }
    /// Reverts [`Self::isolate`].
    pub fn reconnect(&self, host: usize) -> Result<()> {
        self.update_set("delete", "silent", &self.on_all_networks(|n| n.address(host).to_string()))
    }
    /// Starts or stops dropping all packets of the first `hosts` hosts on one network.
    pub fn set_silent(&self, network: Network, hosts: usize, is_silent: bool) -> Result<()> {
        let all: Vec<String> = (1..=hosts).map(|host| network.address(host).to_string()).collect();
        self.update_set(if is_silent { "add" } else { "delete" }, "silent", &all.join(", "))
    }
    fn on_all_networks(&self, element: impl Fn(Network) -> String) -> String {
        self.networks.iter().copied().map(element).collect::<Vec<_>>().join(", ")
    }
    fn update_set(&self, verb: &str, set: &str, element: &str) -> Result<()> {
        // Adding an existing element succeeds, but deleting a missing one fails, so always add first.
        let add = format!("add element bridge links {set} {{ {element} }}\n");
        let all = if verb == "add" { add } else { format!("{add}{verb} element bridge links {set} {{ {element} }}\n") };
        run_with_input(self.namespaces.network_command("nft").args(["-f", "-"]), &all)
    }
}

/// Runs a command with `input` as its standard input. On failure, the error includes its standard error.
pub(super) fn run_with_input(command: &mut Command, input: &str) -> Result<()> {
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
