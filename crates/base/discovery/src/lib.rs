//! Finds the metadata servers of a cluster by its name. There are three methods, each with a pure parser and a thin I/O
//! layer: [`list`] (a bootstrap file), [`dns`] (SRV and TXT records, zone transfers) and [`zeroconf`] (DNS-SD over
//! multicast).
//!
//! The results are untrusted. A [`Candidate`] only gives addresses to try, and the server there must confirm which
//! cluster it belongs to. All network input is bounded in size, and every call has a deadline.
#![forbid(unsafe_code)]

pub mod dns;
pub mod list;
pub mod zeroconf;

use std::net::SocketAddr;

/// The default base port of a metadata server. Clients and chunk servers connect to the next higher port.
pub const MDS_PORT: u16 = 2510;
/// The maximum number of metadata servers per cluster name that each method returns.
pub const SERVERS_MAX: usize = 64;
/// The maximum number of clusters that each method returns.
pub const CLUSTERS_MAX: usize = 256;

/// Unverified addresses of a cluster's metadata servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The cluster name as it was advertised.
    pub name: String,
    /// The addresses, with their base ports.
    pub addresses: Vec<SocketAddr>,
}

/// Whether `name` consists of 1 to 63 characters from `a-z A-Z 0-9 _ -`, which is safe in file names, DNS labels and
/// shells.
pub fn is_valid_cluster_name(name: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    (1..=63).contains(&name.len()) && name.chars().all(good)
}

/// Removes duplicates, preserving order, and returns at most `most` items.
fn distinct<T: PartialEq>(all: impl IntoIterator<Item = T>, most: usize) -> Vec<T> {
    let mut out = Vec::new();
    for one in all {
        if out.len() >= most {
            break;
        }
        if !out.contains(&one) {
            out.push(one);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #[test]
    fn names() {
        let long = "x".repeat(63);
        for good in ["my-cluster_2", "A", &long] {
            assert!(super::is_valid_cluster_name(good), "{good}");
        }
        for bad in ["", "a b", "a/b", "ü", "../x", "a.b", &"x".repeat(64)] {
            assert!(!super::is_valid_cluster_name(bad), "{bad}");
        }
    }
}
