//! The contents of a simulated cluster: which client writes which file, and where its chunks are.

use meta_state::{Command, ROOT, State};
use std::ops::Range;
use types::rng::Rng;
use types::{BootVerifier, ChunkId, ClusterId, CsId, Incarnation, InodeId, Layout, MdsId, OpId, SessionId};
use wire::names::{MetaOp, NewInode};

pub const CLUSTER: ClusterId = ClusterId(5);
pub const METADATA_SERVERS: [MdsId; 3] = [MdsId(1), MdsId(2), MdsId(3)];
pub const SERVERS_PER_HOST: usize = 10;
/// The time after which a silent chunk server is declared offline, in seconds.
pub const OFFLINE_AFTER: u64 = 38;

#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub servers: usize,
    pub clients: usize,
    pub leases_per_client: usize,
    pub chunks: u64,
    /// The chunks of the large volume, which is the first file of the first client.
    pub volume_chunks: u64,
}

pub fn server_id(n: usize) -> CsId {
    CsId(1025 + n as u32)
}
pub fn client_id(n: usize) -> Incarnation {
    Incarnation(1_000_000 + n as u64)
}
pub fn server_address(n: usize) -> (String, String) {
    let host = n / SERVERS_PER_HOST;
    (format!("10.0.{host}.1:{}", 40_000 + n % SERVERS_PER_HOST), format!("host{host}"))
}

pub struct File {
    pub ino: InodeId,
    pub chunks: Range<u64>,
}

/// All files, ordered by client and by chunk id. A client's first file is a volume, and the others have one chunk.
pub struct Files {
    pub all: Vec<File>,
    per_client: usize,
}

impl Files {
    pub fn of_client(&self, n: usize) -> &[File] {
        &self.all[n * self.per_client..][..self.per_client]
    }
    pub fn of_chunk(&self, chunk: ChunkId) -> &File {
        &self.all[self.all.partition_point(|file| file.chunks.end <= chunk.0)]
    }
}

impl Size {
    pub fn hosts(&self) -> usize {
        self.servers / SERVERS_PER_HOST
    }

    /// Chooses three servers on different hosts at random.
    fn place(&self, random: &mut Rng) -> Vec<CsId> {
        let mut chosen: Vec<usize> = Vec::with_capacity(3);
        while chosen.len() < 3 {
            let n = random.index(self.servers);
            chosen.extend(chosen.iter().all(|other| other / SERVERS_PER_HOST != n / SERVERS_PER_HOST).then_some(n));
        }
        chosen.into_iter().map(server_id).collect()
    }

    /// Returns the initial state of the metadata servers. Client `n` has session `n + 1`.
    pub fn build(&self) -> (State, Files) {
        let (time, layout) = (1, Layout { norm: 3, min: 2, domain: 1, ..Layout::default() });
        let mds = METADATA_SERVERS.map(|id| (id, format!("10.1.0.{}:2510", id.0))).to_vec();
        let mut commands = vec![
            Command::Init { cluster: CLUSTER, name: "large".into(), layout, mds, time },
            Command::FeatureLevel { level: wire::hello::FEATURE_LEVEL.into() },
            Command::SetSetting { key: "mds.wd.offline_tout".into(), value: (OFFLINE_AFTER * 1000).to_string() },
        ];
        commands.extend((0..self.clients).map(|n| Command::OpenSession {
            incarnation: client_id(n),
            may_cache: true,
            time,
        }));
        let mut seq = 0;
        let mut op = |op| {
            seq += 1;
            Command::Op { id: OpId { session: SessionId(1), slot: 0, seq }, time, op, place: None, openers: vec![] }
        };
        for n in 0..self.servers {
            let ((addr, host), cs, incarnation, boot) =
                (server_address(n), server_id(n), Incarnation(1), BootVerifier(1));
            commands.push(op(MetaOp::NewCs { nonce: n as u64 + 1 }));
            commands.push(Command::RegisterCs {
                cs,
                incarnation,
                boot,
                lost_memory: false,
                addr,
                host,
                capacity: 0,
                time,
            });
        }
        let (count, mut files, mut random) = (self.clients * self.leases_per_client, Vec::<File>::new(), Rng::new(1));
        let per_volume = (self.chunks - self.volume_chunks - count as u64).div_ceil(self.clients as u64 - 1) + 1;
        for n in 0..count {
            let chunks = match n % self.leases_per_client {
                _ if n == 0 => self.volume_chunks,
                0 => per_volume,
                _ => 1,
            };
            let (ino, first) = (InodeId(ROOT.0 + 1 + n as u64), files.last().map_or(1, |file| file.chunks.end));
            let (name, new) =
                (format!("{n:08}").into(), NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true });
            commands.push(op(MetaOp::Create { parent: ROOT, name, new, body: None, layout: None, exclusive: true }));
            commands.push(Command::AllocChunks {
                ino,
                chunks: (0..chunks as u32).map(|i| (i, self.place(&mut random))).collect(),
            });
            files.push(File { ino, chunks: first..first + chunks });
        }
        // The logs deliver entries from index 2 on, so everything has to be one command.
        let mut state = State::new();
        state.apply(1, &Command::Batch(commands));
        assert_eq!(state.counts().chunks + 1, files[count - 1].chunks.end);
        (state, Files { all: files, per_client: self.leases_per_client })
    }
}
