//! The few requests of rtnetlink(7) that a virtual address needs.

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

const HEADER_LEN: usize = 16;
const DONE: u16 = libc::NLMSG_DONE as u16;
const ERROR: u16 = libc::NLMSG_ERROR as u16;

#[derive(Clone, Debug)]
pub struct Link {
    pub index: u32,
    pub name: String,
    /// It is up, and has a carrier.
    pub is_running: bool,
    /// `None` if it does not use ARP on Ethernet.
    pub mac: Option<[u8; 6]>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Assignment {
    pub link: u32,
    pub ip: IpAddr,
    pub prefix: u8,
}

pub fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().into(),
        IpAddr::V6(ip) => ip.octets().into(),
    }
}

fn open() -> io::Result<OwnedFd> {
    Ok(net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?)
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Sends a request, and returns the bodies of the replies.
fn request(kind: u16, flags: libc::c_int, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let (socket, length) = (open()?, (HEADER_LEN + body.len()) as u32);
    let flags = (flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    let message = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat();
    net::send(&socket, &message, SendFlags::empty())?;
    let (mut replies, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
    loop {
        let (count, _) = rustix::io::retry_on_intr(|| net::recv(&socket, &mut buffer[..], RecvFlags::empty()))?;
        let mut rest = &buffer[..count];
        while let Some((length, kind)) = u32_at(rest, 0).zip(u16_at(rest, 4)) {
            let body = rest.get(HEADER_LEN..length as usize).ok_or(Errno::BADMSG)?;
            match (kind, u32_at(body, 0).unwrap_or(0) as i32) {
                (DONE | ERROR, 0) => return Ok(replies),
                (DONE | ERROR, code) => return Err(io::Error::from_raw_os_error(code.saturating_neg())),
                _ => replies.push(body.to_vec()),
            }
            rest = rest.get((length as usize).next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(4..length)?;
        if u16_at(attributes, 2)? == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

pub fn links() -> io::Result<Vec<Link>> {
    let parse = |body: &Vec<u8>| {
        let (flags, attributes) = (u32_at(body, 8)? as libc::c_int, body.get(16..)?);
        let uses_arp = u16_at(body, 2)? == libc::ARPHRD_ETHER && flags & libc::IFF_NOARP == 0;
        Some(Link {
            index: u32_at(body, 4)?,
            name: String::from_utf8_lossy(attribute(attributes, libc::IFLA_IFNAME)?).trim_end_matches('\0').into(),
            is_running: flags & libc::IFF_RUNNING != 0,
            mac: attribute(attributes, libc::IFLA_ADDRESS).and_then(|mac| mac.try_into().ok()).filter(|_| uses_arp),
        })
    };
    Ok(request(libc::RTM_GETLINK, libc::NLM_F_DUMP, &[0; 16])?.iter().filter_map(parse).collect())
}

/// Returns all addresses, each with whether it is permanent.
pub fn addresses() -> io::Result<Vec<(Assignment, bool)>> {
    let parse = |body: &Vec<u8>| {
        let (&[_, prefix, flags, _], attributes) = (body.first_chunk()?, body.get(8..)?);
        let bytes = attribute(attributes, libc::IFA_LOCAL).or(attribute(attributes, libc::IFA_ADDRESS))?;
        let ip = <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?;
        Some((Assignment { link: u32_at(body, 4)?, ip, prefix }, u32::from(flags) & libc::IFA_F_PERMANENT != 0))
    };
    Ok(request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &[0; 8])?.iter().filter_map(parse).collect())
}

impl Assignment {
    fn body(&self, more: &[(u16, &[u8])]) -> Vec<u8> {
        // Duplicate address detection would delay a failover by a second.
        let (family, flags) = if self.ip.is_ipv4() { (libc::AF_INET, 0) } else { (libc::AF_INET6, libc::IFA_F_NODAD) };
        let scope = if self.ip.is_loopback() { libc::RT_SCOPE_HOST } else { libc::RT_SCOPE_UNIVERSE };
        let mut body = [[family as u8, self.prefix, flags as u8, scope], self.link.to_ne_bytes()].concat();
        for (kind, value) in
            [(libc::IFA_LOCAL, &octets(self.ip)[..]), (libc::IFA_ADDRESS, &octets(self.ip))].iter().chain(more)
        {
            body.extend([&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat());
        }
        body
    }

    /// Adds the address or extends its life. The kernel removes it after `seconds`.
    pub fn assign(&self, seconds: u32) -> io::Result<()> {
        // A deprecated IPv6 address is not chosen as the source of the host's own connections.
        let preferred = if self.ip.is_ipv4() { seconds } else { 0 };
        let lifetimes = [preferred, seconds, 0, 0].map(u32::to_ne_bytes).concat();
        let flags = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
        request(libc::RTM_NEWADDR, flags, &self.body(&[(libc::IFA_CACHEINFO, &lifetimes)])).map(drop)
    }

    pub fn remove(&self) -> io::Result<()> {
        match request(libc::RTM_DELADDR, 0, &self.body(&[])) {
            Err(e) if !matches!(Errno::from_io_error(&e), Some(Errno::ADDRNOTAVAIL | Errno::NODEV)) => Err(e),
            _ => Ok(()),
        }
    }
}

/// Calls `on_change` whenever an interface has changed, for ever.
pub fn watch_links(on_change: impl Fn()) -> io::Result<()> {
    let socket = open()?;
    net::bind(&socket, &SocketAddrNetlink::new(0, libc::RTMGRP_LINK as u32))?;
    loop {
        match net::recv(&socket, &mut [0; 64], RecvFlags::empty()) {
            Ok(_) | Err(Errno::NOBUFS) => on_change(),
            Err(Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
}
