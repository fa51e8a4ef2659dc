//! The write proxy, a client that runs in a thread of each chunk server.

use crate::process::new_incarnation;
use anyhow::{Context, Result, anyhow};
use client::{Client, ClientConfig};
use net::{AddressBook, Loop, LoopConfig};
use session::link;
use std::net::{IpAddr, SocketAddr};
use trust::{Key, TrustManager};
use types::{CsId, Incarnation, NodeId};
use wire::hello::Hello;

/// What a chunk server passes on to its write proxy.
pub(crate) enum ProxyUpdate {
    Key(Box<Key>),
    Addresses(AddressBook),
}

/// Starts the write proxy: a client inside the chunk server process that writes on behalf of shared writers. It has its
/// own thread and port, and is idle until a shared writer connects.
///
/// Returns the proxy's incarnation and address, and a callback that passes updates to it. An idle proxy has no
/// connection over which it could receive them.
pub(crate) fn start_write_proxy(
    cs: CsId,
    cluster: types::ClusterId,
    name: &str,
    listen: SocketAddr,
    extra_addresses: &[IpAddr],
    mds: &[(NodeId, String)],
    trust: Option<TrustManager>,
) -> Result<((Incarnation, String), Box<dyn Fn(ProxyUpdate)>)> {
    let incarnation_id = new_incarnation()?;
    let ids = mds.iter().filter_map(|(n, _)| if let NodeId::Mds(m) = n { Some(*m) } else { None }).collect();
    let default = ClientConfig::new(ids, incarnation_id, link::wall_base());
    let node = Client::new(ClientConfig { steward: true, ..default }, host::clock::now());
    let mut config = LoopConfig::new(Hello::new(cluster, name, NodeId::Client(incarnation_id), incarnation_id));
    config.listen = vec![listen];
    config.addresses = mds.to_vec();
    let span = tracing::info_span!("write proxy");
    config.log = Box::new(move |line| tracing::info!(parent: &span, "{line}"));
    config.trust = trust;
    let mut event_loop =
        Loop::multihomed(node, config, extra_addresses).map_err(|e| anyhow!("failed to start the write proxy: {e}"))?;
    let addr = event_loop.local_addrs().first().context("the write proxy has no listening port")?.to_string();
    let (sender, updates) = std::sync::mpsc::channel();
    let waker = event_loop.stop_handle();
    std::thread::Builder::new().name("write-proxy".into()).spawn(move || {
        let apply_updates = |event_loop: &mut Loop<Client>| {
            for update in updates.try_iter() {
                match update {
                    ProxyUpdate::Key(key) => event_loop.offer_key(*key),
                    ProxyUpdate::Addresses(book) => event_loop.learn_addresses(&book),
                }
            }
        };
        if let Err(e) = event_loop.run_with(apply_updates) {
            // Exit the whole process, so that shared writers fail over to another proxy.
            eprintln!("chunk server {cs}: write proxy failed: {e}");
            std::process::exit(1);
        }
    })?;
    let send = move |update| {
        // The receiver lives as long as the process.
        let _ = sender.send(update);
        waker.wake();
    };
    Ok(((incarnation_id, addr), Box::new(send)))
}
