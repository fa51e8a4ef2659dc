//! The contents of a simulated cluster: which client writes which file, and where its chunks are.

use meta_state::{Command, ROOT, State};
use std::ops::Range;
use types::rng::Rng;
use types::{
    BootVerifier, ChunkId, ClusterId, CsId, Incarnation, InodeId, Layout, LayoutChange, LeaseEpoch, MdsId, OpId,
    SessionId,
};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner};
use wire::names::{MetaOp, NewInode};
use wire::volume::attachment::{AccessMode, Change};
use wire::volume::{ATTACHED_BYTE, DIRECTORY};

pub const CLUSTER: ClusterId = ClusterId(5);
pub const METADATA_SERVERS: [MdsId; 3] = [MdsId(1), MdsId(2), MdsId(3)];
/// The large volume has the largest chunks, and all other files those of the default size.
const VOLUME_CHUNK_LOG2: u8 = 30;
/// The time after which a silent chunk server is declared offline, in seconds.
pub const OFFLINE_AFTER: u64 = 38;

#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub servers: usize,
    pub per_host: usize,
    pub clients: usize,
    pub leases_per_client: usize,
    pub chunks: u64,
    /// The chunks of the large volume, which is the first file of the first client.
    pub volume_chunks: u64,
    /// The files are exclusive volumes, and the clients their gateways.
    pub is_attached: bool,
    /// Further files without chunks, which the last client holds.
    pub empty_files: usize,
}

pub const SMALL: Size = Size {
    servers: 50,
    per_host: 10,
    clients: 10,
    leases_per_client: 20,
    chunks: 6000,
    volume_chunks: 1000,
    is_attached: false,
    empty_files: 0,
};

pub fn server_id(n: usize) -> CsId {
    CsId(1025 + n as u32)
}
pub fn client_id(n: usize) -> Incarnation {
    Incarnation(1_000_000 + n as u64)
}

pub struct File {
    pub ino: InodeId,
    pub chunks: Range<u64>,
    pub chunk_log2: u8,
}

/// All files, ordered by client and by chunk id. A client's first file is a volume, and the others have one chunk.
pub struct Files {
    pub all: Vec<File>,
    pub empty: Vec<InodeId>,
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
        self.servers / self.per_host
    }

    /// Returns a server's address and host.
    pub fn server_address(&self, n: usize) -> (String, String) {
        let host = n / self.per_host;
        (format!("10.0.{host}.1:{}", 40_000 + n % self.per_host), format!("host{host}"))
    }

    /// Chooses three servers on different hosts at random.
    fn place(&self, random: &mut Rng) -> Vec<CsId> {
        let mut chosen: Vec<usize> = Vec::with_capacity(3);
        while chosen.len() < 3 {
            let n = random.index(self.servers);
            chosen.extend(chosen.iter().all(|other| other / self.per_host != n / self.per_host).then_some(n));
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
        let mut op_of = |client: usize, op| {
            seq += 1;
            let id = OpId { session: SessionId(client as u64 + 1), slot: 0, seq };
            Command::Op { id, time, op, place: None, openers: vec![] }
        };
        for n in 0..self.servers {
            let ((addr, host), cs, incarnation, boot) =
                (self.server_address(n), server_id(n), Incarnation(1), BootVerifier(1));
            commands.push(op_of(0, MetaOp::NewCs { nonce: n as u64 + 1 }));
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
        let (directory, new) =
            (InodeId(ROOT.0 + 1), NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true });
        let name = if self.is_attached { DIRECTORY } else { "files" }.into();
        commands.push(op_of(0, MetaOp::Mkdir { parent: ROOT, name, new: new.clone() }));
        let create = |parent, name: &str, chunk_log2| {
            let layout = Some(LayoutChange { chunk_log2: Some(chunk_log2), ..LayoutChange::default() }.of(layout));
            MetaOp::Create { parent, name: name.into(), new: new.clone(), body: None, layout, exclusive: true }
        };
        for n in 0..count {
            let (chunks, chunk_log2) = match n % self.leases_per_client {
                _ if n == 0 => (self.volume_chunks, VOLUME_CHUNK_LOG2),
                0 => (per_volume, layout.chunk_log2),
                _ => (1, layout.chunk_log2),
            };
            let (ino, first) = (InodeId(directory.0 + 1 + n as u64), files.last().map_or(1, |file| file.chunks.end));
            let (client, volume) = (n / self.leases_per_client, format!("{n:08}"));
            commands.push(op_of(0, create(directory, &volume, chunk_log2)));
            commands.push(Command::AllocChunks {
                ino,
                chunks: (0..chunks as u32).map(|i| (i, self.place(&mut random))).collect(),
            });
            let (size, epoch) = (chunks << chunk_log2, LeaseEpoch::NONE);
            commands.push(op_of(0, MetaOp::Truncate { ino, size, epoch, end: 0, zeroed: false }));
            if self.is_attached {
                let owner = LockOwner { session: SessionId(client as u64 + 1), key: 1 };
                let lock = Lock { owner, kind: LockKind::Read, start: ATTACHED_BYTE, end: ATTACHED_BYTE + 1, pid: 1 };
                commands.push(op_of(client, MetaOp::Lock { ino, family: LockFamily::Bytes, lock, wait: None }));
                // The scenario passes the large one from client to client.
                let change = Box::new(Change::SetMode(if n == 0 { AccessMode::Shared } else { AccessMode::Exclusive }));
                commands.push(op_of(client, MetaOp::ChangeAttachment { ino, volume, change }));
            }
            files.push(File { ino, chunks: first..first + chunks, chunk_log2 });
        }
        let empty = (count..count + self.empty_files).map(|n| InodeId(directory.0 + 1 + n as u64)).collect();
        commands.extend((0..self.empty_files).map(|n| op_of(0, create(ROOT, &format!("{n:08}"), layout.chunk_log2))));
        // The logs deliver entries from index 2 on, so everything has to be one command.
        let mut state = State::new();
        state.apply(1, &Command::Batch(commands));
        assert_eq!(state.counts().chunks + 1, files[count - 1].chunks.end);
        (state, Files { all: files, empty, per_client: self.leases_per_client })
    }
}
