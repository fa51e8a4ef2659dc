//! The built-in agent for a virtual IP address. The kernel removes the address unless the node's lease keeps renewing it.

use super::rtnetlink::{self, Assignment, Link};
use super::{OnChange, Outcome, announce, duplicates, lock, misconfigured, required};
use crate::command::{deadline, time_until};
use ha::work::{Call, CallResult};
use ha_policy::model::value::parse_bool;
use ha_policy::model::{ReturnCode, Task};
use host::clock;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;
use types::Nanos;
use wire::coordination::local::Lease;

const RENEWAL_INTERVAL: Nanos = Nanos::from_millis(200);
/// An address is announced at its start and with this many renewals, because a packet may be lost.
const ANNOUNCEMENTS: u32 = 8;
/// How long an address may stay in use before its start fails. The kernel of a frozen node removes one a little late.
const DUPLICATE_WAIT: Duration = Duration::from_secs(2);
const DUPLICATE_INTERVAL: Duration = Duration::from_millis(100);

struct Active {
    assignment: Assignment,
    mac: Option<[u8; 6]>,
    announcements_left: u32,
}

#[derive(Default)]
struct State {
    active: BTreeMap<String, Active>,
    lease: Lease,
    next_renewal: Nanos,
}

pub struct Addresses {
    /// Held during each change of an address, so that a renewal cannot undo a stop.
    state: Arc<Mutex<State>>,
    on_change: OnChange,
    watcher: Once,
}

/// The whole seconds that are left of a lease, and at least one while the node may act.
fn lifetime(lease: Lease) -> Option<u32> {
    let now = clock::now();
    (now < lease.stop_at).then(|| (lease.expires.since(now).as_millis() / 1000).clamp(1, 3600) as u32)
}

fn failed(e: io::Error) -> CallResult {
    match e.kind() {
        ErrorKind::PermissionDenied => CallResult::failure(
            ReturnCode::INSUFFICIENT_PRIVILEGE,
            "only root can manage addresses; run the agent as root",
        ),
        _ => CallResult::error(format!("the kernel has refused the address: {e}")),
    }
}

fn is_in_subnet(ip: IpAddr, subnet: &Assignment) -> bool {
    let bits = |ip| rtnetlink::octets(ip).into_iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1));
    ip.is_ipv4() == subnet.ip.is_ipv4()
        && bits(ip).take(subnet.prefix.into()).eq(bits(subnet.ip).take(subnet.prefix.into()))
}

impl Active {
    fn assign(&mut self, seconds: u32) -> io::Result<()> {
        self.assignment.assign(seconds)?;
        if let Some(mac) = self.mac.filter(|_| self.announcements_left > 0) {
            self.announcements_left -= 1;
            if let (Err(e), 0) = (announce::send(&self.assignment, mac), self.announcements_left) {
                tracing::warn!("failed to announce {}: {e}", self.assignment.ip);
            }
        }
        Ok(())
    }
}

impl Addresses {
    pub fn new(on_change: OnChange) -> Addresses {
        Addresses { state: Arc::default(), on_change, watcher: Once::new() }
    }

    /// This also puts back an address that something else has removed.
    pub fn renew(&self, lease: Lease) {
        let mut state = lock(&self.state);
        state.lease = lease;
        let Some(seconds) = lifetime(lease).filter(|_| clock::now() >= state.next_renewal) else { return };
        state.next_renewal = clock::now() + RENEWAL_INTERVAL;
        for (name, active) in &mut state.active {
            if active.assign(seconds).is_err() {
                (self.on_change)(name);
            }
        }
    }

    pub fn call(&self, call: &Call) -> Outcome {
        let text = required(call, "ip")?;
        let ip: IpAddr = text.parse().map_err(|_| misconfigured(format!("`{text}` is not an IP address")))?;
        let mut state = lock(&self.state);
        let active = state.active.get(&call.resource.name).map(|active| active.assignment);
        match (&call.task, active) {
            (Task::Start, None) => {
                // The other addresses have to be renewed meanwhile.
                drop(state);
                require_unused(call, choose(call, ip)?)?;
                state = lock(&self.state);
                let (assignment, link) = choose(call, ip)?;
                let mut active = Active { assignment, mac: link.mac, announcements_left: 1 + ANNOUNCEMENTS };
                let seconds = lifetime(state.lease).ok_or_else(|| CallResult::error("the node's lease has lapsed"))?;
                active.assign(seconds).map_err(failed)?;
                state.active.insert(call.resource.name.clone(), active);
                self.watcher.call_once(|| self.watch());
            }
            (Task::Stop, Some(assignment)) => {
                state.active.remove(&call.resource.name);
                assignment.remove().map_err(failed)?;
            }
            // An earlier worker has assigned it. A permanent one belongs to the host.
            (Task::Stop, None)
                if call.is_held
                    && !state.active.values().any(|active| active.assignment.ip == ip)
                    && state.lease == Lease::default() =>
            {
                let all = rtnetlink::addresses().map_err(failed)?;
                let mut own = all.iter().filter(|(assignment, is_permanent)| assignment.ip == ip && !is_permanent);
                own.try_for_each(|(assignment, _)| assignment.remove()).map_err(failed)?;
            }
            (Task::Stop, None) => {}
            (_, None) => return Ok(CallResult::NOT_RUNNING),
            (_, Some(assignment)) => {
                let link = rtnetlink::links().map_err(failed)?.into_iter().find(|link| link.index == assignment.link);
                check(&link.ok_or_else(|| CallResult::error("its interface has disappeared"))?)?;
                lifetime(state.lease).map_or(Ok(()), |seconds| assignment.assign(seconds)).map_err(failed)?;
            }
        }
        Ok(CallResult::OK)
    }

    fn watch(&self) {
        let (state, on_change) = (self.state.clone(), self.on_change.clone());
        let watch = move || rtnetlink::watch_links(|| lock(&state).active.keys().for_each(|name| on_change(name)));
        // The monitor finds a failure without it, only later.
        let _ = std::thread::Builder::new().name("links".into()).spawn(watch);
    }
}

fn require_unused(call: &Call, (assignment, link): (Assignment, Link)) -> Result<(), CallResult> {
    let is_wanted = call.resource.parameter("check_duplicates").and_then(parse_bool).unwrap_or(true);
    let Some(mac) = link.mac.filter(|_| is_wanted) else { return Ok(()) };
    let (ip, until) = (assignment.ip, deadline(DUPLICATE_WAIT));
    loop {
        match duplicates::is_in_use(&assignment, mac) {
            Ok(true) if time_until(until).is_zero() => {
                let reason = format!(
                    "another host on {} has the address {ip}; remove it there, or choose an unused one",
                    link.name
                );
                return Err(CallResult::failure(ReturnCode::INVALID_PARAMETER, reason));
            }
            Ok(true) => std::thread::sleep(DUPLICATE_INTERVAL),
            Ok(false) => return Ok(()),
            Err(e) => {
                tracing::warn!("cannot ask whether another host has the address {ip}: {e}");
                return Ok(());
            }
        }
    }
}

fn check(link: &Link) -> Result<(), CallResult> {
    if link.is_running { Ok(()) } else { Err(CallResult::error(format!("the interface {} is down", link.name))) }
}

/// Without the parameter `nic`, the interface is that of the smallest subnet which contains the address.
fn choose(call: &Call, ip: IpAddr) -> Result<(Assignment, Link), CallResult> {
    let (links, all) = (rtnetlink::links().map_err(failed)?, rtnetlink::addresses().map_err(failed)?);
    let unusable = |reason: String| CallResult::failure(ReturnCode::INVALID_PARAMETER, reason);
    if all.iter().any(|(other, _)| other.ip == ip) {
        return Err(unusable(format!("this host already has the address {ip}; remove it, or choose an unused one")));
    }
    let nic = call.resource.parameter("nic");
    let link_of = |index| links.iter().find(|link| link.index == index && nic.is_none_or(|nic| nic == link.name));
    let subnets =
        all.iter().map(|(other, _)| other).filter(|other| is_in_subnet(ip, other) && link_of(other.link).is_some());
    let subnet = subnets.max_by_key(|subnet| subnet.prefix);
    let link = match nic {
        Some(nic) => links
            .iter()
            .find(|link| link.name == nic)
            .ok_or_else(|| unusable(format!("there is no interface {nic}")))?,
        None => subnet.and_then(|subnet| link_of(subnet.link)).ok_or_else(|| {
            unusable(format!("no interface is in the subnet of {ip}, and the parameter `nic` is not set"))
        })?,
    };
    check(link)?;
    let longest = if ip.is_ipv4() { 32 } else { 128 };
    let prefix = match call.resource.parameter("cidr_netmask") {
        Some(text) => (text.parse().ok().filter(|prefix| (1..=longest).contains(prefix)))
            .ok_or_else(|| misconfigured(format!("cidr_netmask must be between 1 and {longest}")))?,
        None => subnet.map_or(longest, |subnet| subnet.prefix),
    };
    Ok((Assignment { link: link.index, ip, prefix }, link.clone()))
}
