//! `metadata rebuild`: replaces a damaged metadata server with a new member in the same directory and at the same
//! address. It gets a new id, because the old one may have cast votes that it no longer remembers.

use crate::setup::service;
use anyhow::{Context, Result, ensure};
use connect::cluster::{ClusterSpec, client_address};
use connect::link::Link;
use daemon::registry::Kind;
use daemon::repo::{self, MdsRepo};
use host::lock::DirectoryLock;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Rebuild a metadata server with a damaged directory from its peers, which must have a quorum.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage metadata rebuild -r /var/lib/pstorage/mds\n
The server gets a new id, and fetches the metadata when it is started. Its old store is kept in the \
directory, and can be deleted afterwards.")]
pub struct Rebuild {
    /// The repository of the damaged server, which must be stopped.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub fn rebuild(at: &ClusterSpec, a: &Rebuild) -> Result<()> {
    let (dir, path) = (a.repository.as_path(), a.repository.join("mds.json"));
    let old: MdsRepo = repo::read(dir, "mds.json", "make-mds")
        .context("without its description, replace the server with `pstorage rm-mds ID` and `pstorage make-mds`")?;
    let lock = DirectoryLock::acquire(dir).context("stop this metadata server first")?;
    let own = old.peers.iter().find(|(id, _)| *id == old.id).with_context(|| repo::corrupt_message(&path))?;
    let (name, address) = (old.cluster.as_str(), repo::address(&path, &own.1)?);
    let at = ClusterSpec { name: Some(name.into()), ..at.clone() };
    let mut link = Link::open(&at, Duration::from_secs(10)).context(
        "rebuilding needs a quorum of the other metadata servers; if that is lost for good, see `pstorage metadata recover`",
    )?;
    ensure!(
        link.cluster == repo::cluster_id(&path, &old.cluster_id)?,
        "the running cluster `{name}` is not this server's cluster"
    );

    // An interrupted rebuild may have left another member at this address.
    let is_old = |m: &&wire::status::MdsReport| m.id.0 == old.id || m.addr == client_address(address).to_string();
    for member in link.status()?.mds.iter().filter(is_old) {
        host_setup::mds::remove_member(&mut link, name, member.id, true)?;
    }
    let store = repo::store_dir(dir);
    let kept = store.exists().then(|| super::set_aside(&store, "store.damaged")).transpose()?;
    repo::create_private_dir(&store)?;
    drop(lock);
    let id = host_setup::mds::add_member(link, name, dir, address, &old.extra_addresses, old.announce)?;
    repo::give_to_owner_of(dir, &store)?;
    if a.json {
        let is_registered = host_setup::service::register(Kind::Mds, name, id.0, dir, &crate::setup::warn).is_ok();
        println!(
            "{}",
            json!({ "cluster": name, "replaced": old.id, "mds": id, "address": address, "registered": is_registered })
        );
        return Ok(());
    }
    println!("Metadata server {id} replaces {} at {address}. It fetches the metadata from its peers.", old.id);
    if let Some(kept) = kept {
        println!("The damaged store is kept in {}.", kept.display());
    }
    service::register_new_server(Kind::Mds, name, id.0, dir);
    Ok(())
}
