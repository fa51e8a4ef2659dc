//! Asks whether another host on a link has an address: with ARP probes (RFC 5227), or neighbour solicitations (RFC 4861).

use super::announce::{broadcast_arp, icmpv6_socket};
use super::rtnetlink::Assignment;
use crate::command::{deadline, time_until, wait_readable};
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, eth};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::time::Duration;

/// The standards' pauses of a second would delay every failover.
const PROBES: u32 = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(25);

/// Returns true if another host answers for the address.
pub fn is_in_use(assignment: &Assignment, mac: [u8; 6]) -> io::Result<bool> {
    match assignment.ip {
        IpAddr::V4(ip) => {
            let flags = SocketFlags::CLOEXEC;
            let socket = net::socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, Some(eth::ARP))?;
            // Any packet whose sender has the address counts.
            let is_answer = |packet: &[u8]| packet.get(14..18) == Some(&ip.octets()) && packet[8..14] != mac;
            ask(&socket, || broadcast_arp(&socket, assignment.link, mac, Ipv4Addr::UNSPECIFIED, ip), is_answer)
        }
        IpAddr::V6(ip) => {
            let (socket, [.., a, b, c]) = (icmpv6_socket()?, ip.octets());
            let solicited = Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c]);
            // Type 135, and the option "source link-layer address".
            let packet = [&[135, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets(), &[1, 1], &mac].concat();
            let to = SocketAddrV6::new(solicited, 0, 0, assignment.link);
            let send = || Ok(net::sendto(&socket, &packet, SendFlags::DONTWAIT, &to).map(drop)?);
            ask(&socket, send, |packet| packet.first() == Some(&136) && packet.get(8..24) == Some(&ip.octets()))
        }
    }
}

fn ask(socket: &OwnedFd, send: impl Fn() -> io::Result<()>, is_answer: impl Fn(&[u8]) -> bool) -> io::Result<bool> {
    let mut buffer = [0; 64];
    for _ in 0..PROBES {
        send()?;
        let until = deadline(PROBE_INTERVAL);
        while wait_readable(socket, time_until(until)) {
            let (length, _) = net::recv(socket, &mut buffer[..], RecvFlags::DONTWAIT)?;
            if is_answer(&buffer[..length]) {
                return Ok(true);
            } else if time_until(until).is_zero() {
                break;
            }
        }
    }
    Ok(false)
}
