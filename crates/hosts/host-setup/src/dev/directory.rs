//! The directory of a development cluster, its loopback addresses, and its entry in this user's configuration.

use super::{DevOptions, node_name};
use anyhow::{Context, Result, bail};
use daemon::repo;
use serde::{Deserialize, Serialize};
use session::cluster::{BOOTSTRAP_LIST, MDS_PORT, config_dirs};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use types::plural;

/// The contents of `dev.json`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DevConfig {
    version: u32,
    name: String,
    /// Base of a block of eight loopback addresses.
    pub net: [u8; 4],
    pub mds: u32,
    pub cs: u32,
}

pub fn default_dir(name: &str) -> Result<PathBuf> {
    let data = std::env::var_os("XDG_DATA_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|h| PathBuf::from(h).join(".local/share")));
    let data = data.context("neither XDG_DATA_HOME nor HOME is set; specify a directory with --dir")?;
    Ok(data.join("pstorage").join(name))
}

/// Opens or initializes the cluster directory. The flag is true if the metadata servers have yet to be created.
pub fn open_dir(dir: &Path, a: &DevOptions) -> Result<(DevConfig, bool)> {
    if dir.join("dev.json").exists() {
        let f: DevConfig = repo::read(dir, "dev.json", "dev")?;
        if f.name != a.name {
            bail!("`{}` belongs to cluster `{}`; use --name {} or a different --dir", dir.display(), f.name, f.name);
        }
        if f.mds != a.mds || f.cs > a.cs {
            bail!(
                "`{}` was created with {} and {}; start it with --mds {} --cs \
                 {} (or more chunk servers)",
                dir.display(),
                plural::count(f.mds, "metadata server"),
                plural::count(f.cs, "chunk server"),
                f.mds,
                f.cs
            );
        }
        let more = DevConfig { cs: a.cs, ..f };
        repo::write(dir, "dev.json", &more)?;
        let fresh = (1..=more.mds).any(|i| !dir.join(format!("mds{i}")).join("mds.json").exists());
        if fresh {
            // The first start was interrupted, so there is no data to lose yet.
            for i in 1..=more.mds {
                let p = dir.join(format!("mds{i}"));
                if p.exists() {
                    std::fs::remove_dir_all(&p)?;
                }
            }
        }
        return Ok((more, fresh));
    }
    check_empty(dir)?;
    let net = free_net()?;
    let f = DevConfig { version: repo::REPO_VERSION, name: a.name.clone(), net, mds: a.mds, cs: a.cs };
    repo::write(dir, "dev.json", &f)?;
    Ok((f, true))
}

pub fn check_empty(dir: &Path) -> Result<()> {
    for e in std::fs::read_dir(dir)
        .with_context(|| format!("failed to read `{}`; choose a different --dir", dir.display()))?
    {
        let name = e?.file_name();
        if name != host::lock::LOCK_NAME && name != "lost+found" {
            bail!(
                "directory `{}` is not empty (it contains {}); choose a different --dir",
                dir.display(),
                name.to_string_lossy()
            );
        }
    }
    Ok(())
}

pub fn host_address(base: Ipv4Addr, host: u32, port: u16) -> SocketAddr {
    let host = u8::try_from((host - 1) % 6 + 1).expect("the host number is between 1 and 6");
    let [a, b, c, d] = base.octets();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(a, b, c, d + host)), port)
}
/// Finds a block of eight loopback addresses on which the metadata server ports are free.
fn free_net() -> Result<[u8; 4]> {
    for _ in 0..200 {
        let r = host::random::nonzero_u64()?.to_le_bytes();
        let net = [127, r[0].clamp(1, 254), r[1], r[2] & 0xf8];
        let base = Ipv4Addr::from(net);
        let free = (1..=6)
            .all(|h| [MDS_PORT, MDS_PORT + 1].iter().all(|p| TcpListener::bind(host_address(base, h, *p)).is_ok()));
        if free {
            return Ok(net);
        }
    }
    bail!("no free block of loopback addresses found; check that 127.0.0.0/8 is usable on this host")
}

/// Writes the cluster's bootstrap list, so that other commands can find it by name.
pub fn register(name: &str, list: &[String]) -> Result<()> {
    let Some(config_dir) = config_dirs().into_iter().next() else {
        bail!("no configuration directory; set HOME or XDG_CONFIG_HOME")
    };
    let dir = config_dir.join("clusters").join(name);
    std::fs::create_dir_all(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
    // Discard the cached identity of any earlier cluster with this name.
    session::known::forget(name);
    session::node::store_name(name, &node_name(name, 1))?;
    let path = dir.join(BOOTSTRAP_LIST);
    let text = format!("# written by `pstorage dev`\n{}\n", list.join(", "));
    std::fs::write(&path, text).with_context(|| format!("failed to write `{}`", path.display()))
}
