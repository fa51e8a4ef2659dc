//! Tells the neighbours that an address has moved: a gratuitous ARP request (RFC 5227), or an unsolicited neighbour
//! advertisement (RFC 4861).

use super::rtnetlink::Assignment;
use rustix::net::{self, AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sockopt};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

pub fn send(assignment: &Assignment, mac: [u8; 6]) -> io::Result<()> {
    match assignment.ip {
        IpAddr::V4(ip) => arp(assignment.link, ip, mac),
        IpAddr::V6(ip) => advertise(assignment.link, ip, mac),
    }
}

fn arp(link: u32, ip: Ipv4Addr, mac: [u8; 6]) -> io::Result<()> {
    let socket = net::socket_with(AddressFamily::PACKET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    broadcast_arp(&socket, link, mac, ip, ip)
}

pub fn broadcast_arp(socket: &OwnedFd, link: u32, mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> io::Result<()> {
    // Ethernet, IPv4, the lengths of their addresses, and "request".
    let packet = [&[0, 1, 8, 0, 6, 4, 0, 1][..], &mac, &sender.octets(), &[0; 6], &target.octets()].concat();
    let broadcast = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: link as libc::c_int,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff; 8],
    };
    let (address, length) = ((&raw const broadcast).cast(), size_of_val(&broadcast) as libc::socklen_t);
    // SAFETY: both pointers are valid for the lengths given, and the call only reads them.
    #[allow(unsafe_code)]
    let sent = unsafe {
        libc::sendto(socket.as_raw_fd(), packet.as_ptr().cast(), packet.len(), libc::MSG_DONTWAIT, address, length)
    };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn advertise(link: u32, ip: Ipv6Addr, mac: [u8; 6]) -> io::Result<()> {
    // Type 136 with the override flag, and the option "target link-layer address". The kernel adds the checksum.
    let packet = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &ip.octets(), &[2, 1], &mac].concat();
    net::sendto(icmpv6_socket()?, &packet, SendFlags::DONTWAIT, &SocketAddrV6::new(ALL_NODES, 0, 0, link))?;
    Ok(())
}

/// Returns a socket for neighbour discovery, whose messages must have the highest hop limit.
pub fn icmpv6_socket() -> io::Result<OwnedFd> {
    let socket = net::socket_with(AddressFamily::INET6, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::ICMPV6))?;
    let hops: libc::c_int = 255;
    let (value, length) = ((&raw const hops).cast(), size_of_val(&hops) as libc::socklen_t);
    // SAFETY: the pointer is valid for the length given, and the call only reads it.
    #[allow(unsafe_code)]
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IPV6, libc::IPV6_MULTICAST_HOPS, value, length) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    sockopt::set_ipv6_multicast_loop(&socket, false)?;
    Ok(socket)
}
