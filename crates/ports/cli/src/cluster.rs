//! Cluster names, and addresses of metadata servers as people write them: for `-b`, and in `clusters/NAME/bs.list`.

use crate::defaults;
use crate::find::Way;
use anyhow::{Context, Result, bail};
pub use discovery::MDS_PORT;
use discovery::list::{bare, words};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

/// The name of a bootstrap list in a cluster's folder.
pub const BOOTSTRAP_LIST: &str = "bs.list";

/// The cluster a command is for.
#[derive(Clone)]
pub struct At {
    /// `-c`.
    pub name: Option<String>,
    /// `-b`.
    pub bootstrap: Vec<String>,
    /// `--find-by`, or all of them.
    pub ways: Vec<Way>,
}

/// Names are what a file name, a DNS label and a shell can carry.
pub fn check_name(name: &str) -> Result<()> {
    if !discovery::is_name(name) {
        bail!("cluster name `{name}`: use 1 to 63 of the characters a-z, A-Z, 0-9, `_` and `-`");
    }
    Ok(())
}

impl At {
    /// The name, checked; where none is given, the one that this host knows.
    pub fn name(&self) -> Result<&str> {
        let n = match &self.name {
            Some(n) => n,
            None => defaults::cluster()?,
        };
        check_name(n)?;
        Ok(n)
    }
}

/// The only configuration folder, where the environment names one: nothing of the host's is read or changed then.
pub fn own_folder() -> Option<PathBuf> {
    std::env::var_os("PSTORAGE_CONFIG").map(PathBuf::from)
}
/// Folders that may hold `clusters/NAME`, the one to write to first.
pub fn config_folders() -> Vec<PathBuf> {
    if let Some(own) = own_folder() {
        return vec![own];
    }
    let system = PathBuf::from("/etc/pstorage");
    let user = std::env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|h| PathBuf::from(h).join(".config")))
        .map(|d| d.join("pstorage"));
    if rustix::process::geteuid().is_root() { vec![system] } else { user.into_iter().chain([system]).collect() }
}

/// What `-b` takes: ADDR[:PORT], separated by commas, blanks, tabs or semicolons.
pub fn parse_bootstrap(all: &[String]) -> Result<Vec<SocketAddr>> {
    let words = all.iter().flat_map(|text| words(text));
    let out: Vec<SocketAddr> = words.map(|w| parse_address(w, MDS_PORT)).collect::<Result<_>>()?;
    if out.is_empty() {
        bail!("-b names no address: write it like 192.168.1.1 or 192.168.1.1:{MDS_PORT}");
    }
    Ok(out)
}

/// What the bootstrap lists of a cluster say, in the order of their folders. Entries that are none are complained about, and the
/// others count.
pub fn bootstrap_list(name: &str) -> Vec<SocketAddr> {
    let mut out = vec![];
    for dir in config_folders() {
        let path = dir.join("clusters").join(name).join(BOOTSTRAP_LIST);
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                let list = discovery::list::parse(&text);
                for bad in &list.bad {
                    eprintln!("pstorage: `{}`, {bad}", path.display());
                }
                out.extend(list.addresses);
            }
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
            Err(e) => eprintln!("pstorage: `{}` is not used: {e}; let this user read it", path.display()),
        }
    }
    out
}

/// ADDR[:PORT]; IPv6 with a port in brackets; names are resolved.
pub fn parse_address(text: &str, port: u16) -> Result<SocketAddr> {
    if let Ok(a) = text.parse::<SocketAddr>() {
        return Ok(a);
    }
    if let Some(ip) = bare(text) {
        return Ok(SocketAddr::new(ip, port));
    }
    let full = if text.contains(':') { text.to_string() } else { format!("{text}:{port}") };
    let mut all = full.to_socket_addrs().with_context(|| format!("address `{text}`"))?;
    all.next().with_context(|| format!("address `{text}` resolves to nothing"))
}

/// The port for clients and chunk servers that belongs to a lower port.
pub fn client_address(a: SocketAddr) -> SocketAddr {
    SocketAddr::new(a.ip(), a.port().wrapping_add(1))
}
/// The lower port that belongs to one for clients.
pub fn lower_address(a: SocketAddr) -> SocketAddr {
    SocketAddr::new(a.ip(), a.port().wrapping_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_as_people_write_them() {
        let all = ["192.168.1.1:2510, 192.168.1.2", "192.168.1.3;10.0.0.1:7\t[::1]:9 ::2 [::3]"].map(String::from);
        let text: Vec<String> = parse_bootstrap(&all).unwrap().iter().map(|a| a.to_string()).collect();
        let first = ["192.168.1.1:2510", "192.168.1.2:2510", "192.168.1.3:2510", "10.0.0.1:7"];
        assert_eq!(text, [&first[..], &["[::1]:9", "[::2]:2510", "[::3]:2510"]].concat());
        assert!(parse_bootstrap(&[" ,".into()]).is_err());
        assert!(parse_bootstrap(&["1.2.3.4:99999".into()]).is_err());
    }
    #[test]
    fn names_are_checked() {
        assert!(check_name("my-cluster_2").is_ok());
        for bad in ["", "a b", "a/b", "ü", "../x"] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
