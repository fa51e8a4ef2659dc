//! The mDNS sockets, which join the IPv4 and IPv6 multicast groups on every multicast-capable interface.

use super::PORT;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, sockopt};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);
/// The maximum packet size (RFC 6762, section 17).
const MAX_PACKET_LEN: usize = 9000;

/// A multicast-capable network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub index: u32,
    pub name: String,
    v4: bool,
    v6: bool,
}

/// Lists the multicast-capable interfaces other than loopback. If `only` is set, lists only those with that address.
pub fn interfaces(only: Option<IpAddr>) -> io::Result<Vec<Interface>> {
    let mut all: BTreeMap<String, (Interface, bool)> = BTreeMap::new();
    for a in getifaddrs()? {
        let can = a.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_MULTICAST);
        if !can || a.flags.contains(InterfaceFlags::IFF_LOOPBACK) {
            continue;
        }
        let ip: Option<IpAddr> = a.address.as_ref().and_then(|s| {
            let v4 = s.as_sockaddr_in().map(|a| a.ip().into());
            v4.or_else(|| s.as_sockaddr_in6().map(|a| a.ip().into()))
        });
        // Skip an interface that has disappeared in the meantime.
        let Some((ip, index)) = ip.and_then(|ip| Some((ip, if_nametoindex(a.interface_name.as_str()).ok()?))) else {
            continue;
        };
        let new = Interface { index, name: a.interface_name.clone(), v4: false, v6: false };
        let (link, meant) = all.entry(a.interface_name).or_insert((new, only.is_none()));
        link.v4 |= ip.is_ipv4();
        link.v6 |= ip.is_ipv6();
        *meant |= only == Some(ip);
    }
    Ok(all.into_values().filter(|l| l.1).map(|l| l.0).collect())
}

/// A received packet.
pub struct Packet {
    pub bytes: Vec<u8>,
    pub from: SocketAddr,
    /// The index of the receiving interface, if it is known.
    pub scope: Option<u32>,
}

/// The mDNS sockets for a set of interfaces.
pub struct Multicast {
    v4: Option<UdpSocket>,
    /// One socket per interface index, because the IPv6 group address is link-local.
    v6: Vec<(u32, UdpSocket)>,
    links: Vec<Interface>,
}

impl Multicast {
    /// Joins the multicast groups on these interfaces. Fails only if none can be joined.
    pub fn open(links: Vec<Interface>) -> io::Result<Multicast> {
        let mut wrong = None;
        let v4 = socket(SocketAddr::new(GROUP_V4.into(), PORT), |s| {
            sockopt::set_ip_multicast_ttl(s, 255)?;
            let join = |l: &&Interface| {
                sockopt::set_ip_add_membership_with_ifindex(s, &GROUP_V4, &Ipv4Addr::UNSPECIFIED, l.index)
            };
            let joined = links.iter().filter(|l| l.v4).filter(|l| join(l).is_ok()).count();
            if joined == 0 { Err(rustix::io::Errno::ADDRNOTAVAIL) } else { Ok(()) }
        });
        let v4 = v4.map_err(|e| wrong = Some(e)).ok();
        let mut v6 = Vec::new();
        for l in links.iter().filter(|l| l.v6) {
            let opened = socket(SocketAddrV6::new(GROUP_V6, PORT, 0, l.index).into(), |s| {
                sockopt::set_ipv6_multicast_hops(s, 255)?;
                sockopt::set_ipv6_add_membership(s, &GROUP_V6, l.index)
            });
            match opened {
                Ok(s) => v6.push((l.index, s)),
                Err(e) => wrong = Some(e),
            }
        }
        if v4.is_none() && v6.is_empty() {
            let none = links
                .is_empty()
                .then(|| io::Error::new(ErrorKind::AddrNotAvailable, "no interface supports multicast"));
            return Err(none.or(wrong).unwrap_or_else(|| ErrorKind::AddrNotAvailable.into()));
        }
        Ok(Multicast { v4, v6, links })
    }

    /// Multicasts a packet on every interface. Fails only if it could not be sent on any.
    pub fn send(&self, bytes: &[u8]) -> io::Result<()> {
        let v4 = self.v4.iter().flat_map(|s| self.links.iter().filter(|l| l.v4).map(move |l| (s, l.index)));
        let v4 = v4.map(|(s, index)| {
            sockopt::set_ip_multicast_if_with_ifindex(s, &GROUP_V4, &Ipv4Addr::UNSPECIFIED, index)?;
            s.send_to(bytes, (GROUP_V4, PORT))
        });
        let v6 = self.v6.iter().map(|(index, s)| s.send_to(bytes, SocketAddrV6::new(GROUP_V6, PORT, 0, *index)));
        let all: Vec<io::Result<usize>> = v4.chain(v6).collect();
        if all.iter().any(Result::is_ok) {
            return Ok(());
        }
        all.into_iter().next().unwrap_or(Err(ErrorKind::AddrNotAvailable.into())).map(drop)
    }
    /// Sends a unicast reply to the sender of a packet.
    pub fn reply(&self, bytes: &[u8], to: &Packet) -> io::Result<()> {
        let v6 = self.v6.iter().find(|(index, _)| Some(*index) == to.scope).map(|v| &v.1);
        let s = if to.from.is_ipv4() { self.v4.as_ref() } else { v6 };
        s.map_or(Ok(()), |s| s.send_to(bytes, to.from).map(drop))
    }

    /// Waits until packets arrive, `until` is reached or `waker` is readable. Returns at most one packet per socket.
    pub fn receive(&self, until: Instant, waker: Option<BorrowedFd<'_>>) -> io::Result<Vec<Packet>> {
        // For IPv4, the receiving interface is known only if there is just one.
        let only = if let [one] = &self.links[..] { Some(one.index) } else { None };
        let sockets: Vec<(Option<u32>, &UdpSocket)> =
            self.v4.iter().map(|s| (only, s)).chain(self.v6.iter().map(|(index, s)| (Some(*index), s))).collect();
        let readable = |fd| PollFd::from_borrowed_fd(fd, PollFlags::IN);
        let mut fds: Vec<PollFd<'_>> =
            sockets.iter().map(|s| readable(s.1.as_fd())).chain(waker.map(readable)).collect();
        // Round up, to avoid spinning during the last fraction of a millisecond.
        let wait = until.saturating_duration_since(Instant::now()) + Duration::from_micros(999);
        let wait = Timespec { tv_sec: wait.as_secs().cast_signed(), tv_nsec: i64::from(wait.subsec_nanos()) };
        match poll(&mut fds, Some(&wait)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
        let mut out = Vec::new();
        for (scope, s) in sockets {
            let mut bytes = vec![0; MAX_PACKET_LEN];
            // Ignore errors: either no packet is pending, or an earlier send caused an ICMP error.
            let Ok((n, from)) = s.recv_from(&mut bytes) else { continue };
            bytes.truncate(n);
            out.push(Packet { bytes, from, scope });
        }
        Ok(out)
    }
}

/// Opens a socket bound to the group address, which other processes on this host may share.
fn socket(at: SocketAddr, join: impl FnOnce(&UdpSocket) -> rustix::io::Result<()>) -> io::Result<UdpSocket> {
    let family = if at.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let s = rustix::net::socket_with(family, SocketType::DGRAM, flags, Some(ipproto::UDP))?;
    sockopt::set_socket_reuseaddr(&s, true)?;
    if at.is_ipv6() {
        sockopt::set_ipv6_v6only(&s, true)?;
    }
    rustix::net::bind(&s, &at)?;
    let s = UdpSocket::from(s);
    join(&s)?;
    Ok(s)
}
