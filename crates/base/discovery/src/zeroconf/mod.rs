//! Discovery through multicast: DNS-SD (RFC 6763) over mDNS (RFC 6762). Metadata servers announce the service
//! `_pstorage._tcp` with their cluster's name and id, and clients query the local link for it.
//!
//! [`browser`] and [`responder`] parse and build packets. [`multicast`] owns the sockets, and [`driver`] runs the
//! timers.

pub mod browser;
pub mod driver;
pub mod multicast;
pub mod responder;

pub use driver::{Announcement, browse};

use crate::dns::message::DnsName;
use domain::base::name::NameBuilder;

/// The port of mDNS.
pub const PORT: u16 = 5353;
/// The top bit of the class field. In a question it requests a unicast response; in a record it is the cache-flush bit.
const CLASS_TOP_BIT: u16 = 0x8000;

/// Builds a name from labels. Each must be at most 63 bytes long, and the name at most 255.
fn labels(all: &[&[u8]]) -> DnsName {
    let mut b = NameBuilder::new_vec();
    for label in all {
        b.append_label(label).expect("service labels are at most 63 bytes long");
    }
    b.into_name().expect("service names are at most 255 bytes long")
}
/// `_pstorage._tcp.local`.
fn service() -> DnsName {
    labels(&[b"_pstorage", b"_tcp", b"local"])
}
