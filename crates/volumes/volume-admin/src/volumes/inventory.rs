//! Lists the volumes of a cluster and measures their data. It needs no session and no lease, so it never disturbs a guest.

use super::VolumeFile;
use anyhow::{Context, Result, bail};
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::monitor::Connection;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use types::plural;
use types::{ChunkId, ClusterId, CsId, InodeId, NodeId};
use wire::stripes::FileEncoding;
use wire::volume::attachment::Role;
use wire::volume::{USAGE_CHUNKS_MAX, VolumeMsg, VolumeSummary};

/// The data in one replica of a volume, and in its stripes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    pub bytes: u64,
    /// False if no server of some chunks has answered. They count as full, so `bytes` is an upper bound.
    /// Also false while a chunk has both replicas and a stripe, because blocks that are in both count twice.
    pub is_exact: bool,
}

/// How many of a volume's chunks have a replica on a running server of its writer's host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locality {
    pub local_chunks: u64,
    pub chunks: u64,
}

impl std::fmt::Display for Locality {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (100 * self.local_chunks).checked_div(self.chunks) {
            Some(percent) => write!(f, "{percent}% ({} of {})", self.local_chunks, plural::count(self.chunks, "chunk")),
            None => f.write_str("none, because the volume is empty"),
        }
    }
}

/// Whether some chunk has both replicas and a stripe.
pub fn has_overlap(file: &FileEncoding) -> bool {
    file.replicated + file.encoded > file.total_chunks()
}

/// Returns the bytes of data in a volume, without those that only its snapshots have.
pub fn data_bytes(at: &ClusterSpec, file: &VolumeFile) -> Result<u64> {
    Ok(Inventory::open(at)?.file_usage(file.ino, file.size, file.layout)?.bytes)
}

pub struct Inventory {
    name: String,
    cluster: ClusterId,
    leader: Leader,
    /// The running chunk servers that have not been contacted yet.
    addresses: BTreeMap<CsId, SocketAddr>,
    servers: BTreeMap<CsId, Connection>,
    /// The hosts of all running chunk servers.
    hosts: BTreeMap<CsId, String>,
}

impl Inventory {
    pub fn open(at: &ClusterSpec) -> Result<Inventory> {
        let mut leader = Leader::open(at)?;
        leader.call(Connection::serves_volumes, |_| Ok(Some(())))?;
        let running =
            Vec::from_iter(leader.monitor().poll_servers()?.report.cs.into_iter().filter(|server| server.alive));
        let hosts = running.iter().map(|server| (server.id, server.host.clone())).collect();
        let addresses = running.iter().filter_map(|server| Some((server.id, server.addr.parse().ok()?))).collect();
        let cluster = leader.monitor().cluster().context("the cluster's id is unknown")?;
        Ok(Inventory { name: at.name()?.to_owned(), cluster, leader, addresses, servers: BTreeMap::new(), hosts })
    }

    pub fn volumes(&mut self) -> Result<Vec<VolumeSummary>> {
        self.leader.call(Connection::serves_volumes, |leader| leader.volumes().map(Some))
    }

    pub fn leader(&mut self) -> &mut Leader {
        &mut self.leader
    }

    /// See [`Leader::bases`].
    pub fn bases(&mut self) -> Result<Vec<wire::bases::BaseSummary>> {
        self.leader.bases().map(Option::unwrap_or_default)
    }

    pub fn usage(&mut self, volume: &VolumeSummary) -> Result<Usage> {
        self.file_usage(volume.ino, volume.size, volume.layout)
    }

    /// See [`Leader::deleted_volumes`].
    pub fn deleted_volumes(&mut self) -> Result<Vec<wire::volume::deleted::DeletedSummary>> {
        self.leader.deleted_volumes()
    }

    pub fn file_usage(&mut self, ino: InodeId, size: u64, layout: types::Layout) -> Result<Usage> {
        let replicated = self.replicated(ino, layout.chunk_bytes())?;
        let encoded = self.leader.file_encoding(ino)?;
        let bytes = replicated.bytes + encoded.as_ref().map_or(0, |file| file.content_bytes);
        Ok(Usage { bytes: bytes.min(size), is_exact: replicated.is_exact && !encoded.iter().any(has_overlap) })
    }

    /// Measures one replica of each of a file's replicated chunks.
    pub fn replicated(&mut self, ino: InodeId, chunk_bytes: u64) -> Result<Usage> {
        let mut usage = Usage { bytes: 0, is_exact: true };
        let mut position = Some(0);
        while let Some(first) = position {
            let (mut chunks, next) = self.list_chunks(ino, first)?;
            position = next;
            // Each round asks one more member about the chunks that have no answer yet.
            while !chunks.is_empty() {
                let mut by_server: BTreeMap<Option<CsId>, Vec<_>> = BTreeMap::new();
                for (chunk, mut members) in chunks.drain(..) {
                    by_server.entry(members.pop()).or_default().push((chunk, members));
                }
                for (server, group) in by_server {
                    let ids: Vec<ChunkId> = group.iter().map(|(chunk, _)| *chunk).collect();
                    match server.map(|server| self.measure(server, &ids)) {
                        Some(Some(bytes)) => usage.bytes += bytes,
                        Some(None) => chunks.extend(group),
                        None => {
                            usage.bytes += ids.len() as u64 * chunk_bytes;
                            usage.is_exact = false;
                        }
                    }
                }
            }
        }
        Ok(usage)
    }

    /// Counts the chunks that the volume's writer can read on its own host. Returns `None` if it has no writer.
    pub fn locality(&mut self, volume: &VolumeSummary) -> Result<Option<Locality>> {
        let Some(writer) = volume.attachment.writer(Role::Owner) else { return Ok(None) };
        let mut locality = Locality { local_chunks: 0, chunks: 0 };
        let mut position = Some(0);
        while let Some(first) = position {
            let (chunks, next) = self.list_chunks(volume.ino, first)?;
            let is_local = |cs| self.hosts.get(cs) == Some(&writer.host);
            locality.local_chunks += chunks.iter().filter(|(_, members)| members.iter().any(is_local)).count() as u64;
            (locality.chunks, position) = (locality.chunks + chunks.len() as u64, next);
        }
        // No host has more than a part of a stripe.
        let encoded = self.leader.file_encoding(volume.ino)?;
        locality.chunks += encoded.map_or(0, |file| u64::from(file.total_chunks().saturating_sub(file.replicated)));
        Ok(Some(locality))
    }

    /// Returns some chunks with their members, and the index at which the listing continues.
    fn list_chunks(&mut self, ino: InodeId, first: u32) -> Result<(Vec<(ChunkId, Vec<CsId>)>, Option<u32>)> {
        self.leader.call(Connection::serves_volumes, |leader| {
            Ok(match leader.query_volumes(VolumeMsg::ListChunks { ino, first })? {
                VolumeMsg::Chunks { chunks, next } => Some((chunks, next)),
                _ => None,
            })
        })
    }

    /// Returns the data in a server's replicas of these chunks.
    fn measure(&mut self, id: CsId, chunks: &[ChunkId]) -> Option<u64> {
        let measure_batch = |server: &mut Connection, batch: &[ChunkId]| {
            let reply = server.serves_volumes().then(|| server.query_volumes(VolumeMsg::QueryUsage(batch.into())));
            let Some(VolumeMsg::Usage(bytes)) = reply.transpose()? else {
                bail!("the server does not measure replicas")
            };
            Ok(bytes.iter().sum::<u64>())
        };
        self.ask_server(id, |server| chunks.chunks(USAGE_CHUNKS_MAX).map(|batch| measure_batch(server, batch)).sum())
    }

    /// Returns the chunk servers that were running when the inventory was opened.
    pub fn running_servers(&self) -> Vec<CsId> {
        self.hosts.keys().copied().collect()
    }

    /// Runs `ask` on the connection to a chunk server. A server that fails is not asked again.
    pub fn ask_server<T>(&mut self, id: CsId, ask: impl FnOnce(&mut Connection) -> Result<T>) -> Option<T> {
        let mut server = match self.addresses.remove(&id) {
            Some(address) => {
                let addresses = self.leader.monitor().addresses_of(NodeId::Cs(id), address);
                Connection::open_chunk_server(&self.name, &addresses, self.cluster, id).ok()?
            }
            None => self.servers.remove(&id)?,
        };
        let reply = ask(&mut server).ok()?;
        self.servers.insert(id, server);
        Some(reply)
    }
}
