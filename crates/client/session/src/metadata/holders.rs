//! Lists and measures what holds the cluster's data.

use crate::leader::Leader;
use crate::monitor::Connection;
use anyhow::{Result, bail};
use types::{ChunkId, InodeId, Member};
use wire::Msg;
use wire::holders::{HolderMsg, ReplicaSize, StoredFile, UnlistedFile};
use wire::versions::{Query, VersionMsg};
use wire::volume::VolumeMsg;

/// A chunk server's reply about some replicas, in bytes.
pub struct Measured {
    pub sizes: Vec<ReplicaSize>,
    /// All that the server has in use, apart from its trash.
    pub used: u64,
    pub trash: u64,
}

impl Connection {
    /// Returns `None` if a metadata server is no longer the leader.
    fn query_holders(&mut self, query: HolderMsg) -> Result<Option<HolderMsg>> {
        Ok(if let VolumeMsg::Holders(reply) = self.query_volumes(VolumeMsg::Holders(query))? {
            Some(reply)
        } else {
            None
        })
    }

    /// Asks a chunk server about at most [`wire::volume::USAGE_CHUNKS_MAX`] replicas or shards.
    pub fn measure(&mut self, chunks: Vec<ChunkId>) -> Result<Measured> {
        let count = chunks.len();
        match self.serves_holders().then(|| self.query_holders(HolderMsg::Measure(chunks))).transpose()? {
            Some(Some(HolderMsg::Measured { sizes, used, trash })) if sizes.len() == count => {
                Ok(Measured { sizes, used, trash })
            }
            _ => bail!("the chunk server does not measure its replicas"),
        }
    }

    /// Asks a chunk server for the bytes of old content that a replica would keep if only these snapshots remained. Returns
    /// `None` if the replica cannot tell.
    pub fn old_content_of(&mut self, chunk: ChunkId, member: Member, live: Vec<u32>) -> Result<Option<u64>> {
        let query = VersionMsg::Query { chunk, replica: member.replica(), id: 1, query: Query::Usage { live } };
        let reply =
            self.call(query.into(), |reply| if let Msg::Version(reply) = reply { Some(*reply) } else { None })?;
        Ok(match reply {
            VersionMsg::Usage { usage, .. } => Some(usage.iter().map(|snapshot| snapshot.overwritten).sum()),
            _ => None,
        })
    }
}

impl Leader {
    /// Returns a page of the files that a tree needs without having entries for them, and the file after which the listing
    /// continues. It is empty if the leader's release does not list them.
    pub fn unlisted_files(&mut self, top: InodeId, after: InodeId) -> Result<(Vec<UnlistedFile>, Option<InodeId>)> {
        let ask = |leader: &mut Connection| {
            if !leader.serves_holders() {
                return Ok(Some((Vec::new(), None)));
            }
            Ok(match leader.query_holders(HolderMsg::ListUnlisted { top, after })? {
                Some(HolderMsg::Unlisted { files, next }) => Some((files, next)),
                _ => None,
            })
        };
        self.call(|_| true, ask)
    }

    /// Returns a page of what a tree stores, and the file and chunk index at which the listing continues.
    pub fn stored_files(
        &mut self,
        top: InodeId,
        from: (InodeId, u32),
    ) -> Result<(Vec<StoredFile>, Option<(InodeId, u32)>)> {
        self.call(Connection::serves_holders, |leader| {
            Ok(match leader.query_holders(HolderMsg::ListStored { top, from })? {
                Some(HolderMsg::Stored { files, next }) => Some((files, next)),
                _ => None,
            })
        })
    }
}
