//! Moves this host's servers to a new address. They keep their ids and their data, and announce the address themselves.

use crate::host_config::HostConfig;
use crate::service::host;
use anyhow::Result;
use daemon::registry::{self, Kind};
use daemon::repo::{self, CsRepo, MdsRepo};
use session::observer::Observer;
use std::net::SocketAddr;
use std::path::Path;

/// Stops the host's services, and changes the address in their repositories. It can be repeated until `host.json` is written.
pub(crate) fn renumber(old: &HostConfig, new: &HostConfig, program: &Path, observer: &dyn Observer) -> Result<()> {
    observer.status(&format!("moving this host's servers from {} to {}", old.address, new.address));
    host::stop(old, program)?;
    let change = |text: &mut String| {
        if let Some(address) = text.parse::<SocketAddr>().ok().filter(|address| address.ip() == old.address) {
            *text = SocketAddr::new(new.address, address.port()).to_string();
        }
    };
    for entry in registry::read()?.into_iter().filter(|entry| entry.cluster == old.cluster) {
        let (dir, file, command) = (&entry.repository, entry.kind.config_file(), entry.kind.make_command());
        let changed = match entry.kind {
            Kind::Mds => repo::read(dir, file, command).and_then(|mut mds: MdsRepo| {
                mds.peers.iter_mut().filter(|(id, _)| *id == entry.id).for_each(|(_, address)| change(address));
                repo::write(dir, file, &mds)
            }),
            Kind::Cs => repo::read(dir, file, command).and_then(|mut cs: CsRepo| {
                change(&mut cs.addr);
                repo::write(dir, file, &cs)
            }),
        };
        // A dead disk must not keep the other servers down.
        if let Err(e) = changed {
            observer
                .warn(&format!("{entry} keeps the old address ({e:#}); correct it in `{file}` once its disk is back"));
        }
    }
    Ok(())
}
