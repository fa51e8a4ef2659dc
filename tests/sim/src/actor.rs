//! The interface of a simulated process: starting and stopping it, submitting application operations and inspecting it.

use crate::block::Seen;
use crate::lock_op::{LockOp, LockResult};
use host::memory::{MemoryDisk, MemoryRing};
use host::node::{Effects, Node};
use std::any::Any;
use types::{BootVerifier, Incarnation, Nanos};

/// Identifies a slot. A slot owns a disk and runs one process at a time, across restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SlotId(pub usize);

/// Identifies a host. All slots of a host share its clock and power supply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HostId(pub usize);

/// The kind of process a slot runs. Faults select their targets by role.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// Metadata server.
    Mds,
    /// Chunk server.
    Cs,
    /// Client.
    Client,
    /// The write proxy, a client that runs inside a chunk server's process.
    WriteProxy,
    /// An agent, a gateway or another process that only its own workload's faults kill or freeze.
    Service,
}

/// The environment given to a process when it starts.
pub struct StartContext {
    /// The slot it runs in.
    pub slot: SlotId,
    /// The slot's generation, starting at 1.
    pub generation: u32,
    /// The host's boot-time clock.
    pub now: Nanos,
    /// The host's wall clock, in nanoseconds since the Unix epoch.
    pub wall: i64,
    /// A random incarnation id for this process.
    pub incarnation: Incarnation,
    /// The seed for this process's randomness.
    pub seed: u64,
    /// Identifies the current boot of the host.
    pub boot: BootVerifier,
    /// The slot's disk as earlier processes left it. It is empty on the first start.
    pub disk: MemoryDisk,
    /// Shared memory that outlives the process and is zeroed by a power loss.
    pub ring: MemoryRing,
}

/// Starts a process, or returns why it cannot start.
pub type ActorFactory = Box<dyn FnMut(StartContext) -> Result<Box<dyn Actor>, String>>;

/// A process under simulation.
pub trait Actor: Node {
    /// Sets whether the disk is out of free space during the next turn.
    fn set_disk_full(&mut self, _full: bool) {}
    /// Returns the application interface, if this process has one.
    fn app(&mut self) -> Option<&mut dyn App> {
        None
    }
    /// Begins a clean shutdown. Returns false if the process does not support one, in which case it is killed.
    fn stop(&mut self, _now: Nanos, _fx: &mut Effects) -> bool {
        false
    }
    /// Returns true once the clean shutdown is complete.
    fn stopped(&self) -> bool {
        false
    }
    /// Allows system-specific checks to downcast the process.
    fn as_any(&mut self) -> &mut dyn Any;
}

/// A process that accepts application operations.
pub trait App {
    /// Starts an operation; `ticket` is unique within the process.
    fn submit(&mut self, now: Nanos, ticket: u64, op: AppOp, fx: &mut Effects);
    /// Returns the operations that completed since the last call.
    fn finished(&mut self) -> Vec<(u64, AppResult)>;
}

/// An application operation. Files are identified by number, and a block is 4 KiB.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AppOp {
    /// Writes consecutive blocks, each generated from one value.
    Write {
        /// The file number.
        file: u32,
        /// First block, counted from the file's start.
        block: u32,
        /// One value per block.
        values: Vec<u64>,
        /// Acknowledge the write from the client's buffer.
        buffered: bool,
    },
    /// Atomically writes blocks if they currently hold the expected values.
    CompareWrite {
        /// The file number.
        file: u32,
        /// First block.
        block: u32,
        /// The expected values, one per block.
        expected: Vec<u64>,
        /// The new values, one per block.
        values: Vec<u64>,
    },
    /// Shrinks or extends the file.
    Truncate {
        /// The file number.
        file: u32,
        /// The new size in blocks.
        blocks: u32,
    },
    /// Zeroes blocks.
    Zero {
        /// The file number.
        file: u32,
        /// First block.
        block: u32,
        /// Number of blocks.
        count: u32,
        /// Also deallocate the blocks.
        discard: bool,
    },
    /// A byte-level operation for scenarios. The checkers ignore it.
    Bytes {
        /// The file number.
        file: u32,
        /// The operation.
        op: ByteOp,
    },
    /// Reads blocks.
    Read {
        /// The file number.
        file: u32,
        /// First block.
        block: u32,
        /// Number of blocks.
        count: u32,
    },
    /// Makes all writes to the file that were acknowledged to this client durable.
    Flush {
        /// The file number.
        file: u32,
    },
    /// Closes the file and returns its lease.
    Close {
        /// The file number.
        file: u32,
    },
    /// A namespace operation.
    Name(NameOp),
    /// An administrative command. The checkers ignore it.
    Admin(AdminOp),
    /// A lock operation.
    Lock {
        /// The file number.
        file: u32,
        /// The host's id for the process or open file that owns the lock.
        owner: u64,
        /// The operation.
        op: LockOp,
    },
}

impl AppOp {
    /// Returns the file that the operation targets, if any.
    pub fn file(&self) -> Option<u32> {
        match self {
            AppOp::Write { file, .. }
            | AppOp::CompareWrite { file, .. }
            | AppOp::Read { file, .. }
            | AppOp::Truncate { file, .. }
            | AppOp::Zero { file, .. }
            | AppOp::Bytes { file, .. }
            | AppOp::Flush { file }
            | AppOp::Lock { file, .. }
            | AppOp::Close { file } => Some(*file),
            AppOp::Name(_) | AppOp::Admin(_) => None,
        }
    }
}

/// An administrative command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdminOp {
    /// Drains this chunk server and removes it from the cluster.
    Release(u32),
    /// Removes this chunk server, even if it has the only replicas of some chunks.
    GiveUp(u32),
    /// Clears the mark of this damaged file, which has had this many losses.
    ClearDamage(u64, u64),
    /// Changes a setting.
    Configure(&'static wire::settings::Setting, u64),
    /// Cancels the drain of this chunk server.
    Keep(u32),
    /// Sets the target and minimum replica counts of this file.
    SetReplicas(u64, (u8, u8)),
    /// Assigns this inode to a tier.
    SetTier(u64, u8),
    /// Puts this chunk server into maintenance mode.
    Maintain(u32),
    /// Removes this metadata server from the Raft group.
    Retire(u32),
    /// Ends this session, as `revoke` does.
    EndSession(u64),
    /// Sets the failover budget, in milliseconds.
    SetFailoverBudget(u64),
    /// Sets the wait for a chunk server after a power loss, in seconds.
    SetPowerLossWait(u64),
    /// Pauses or resumes the re-replication of degraded chunks.
    PauseReplication(bool),
    /// Limits the bytes in the whole cluster.
    SetQuota(u64),
    /// Limits the bytes of the user or the group that owns the files.
    SetOwnerQuota(wire::owner_quotas::OwnerKind, u64),
    /// Sets the flags of this inode.
    SetFlags(u64, wire::details::InodeFlags),
    /// Asks for the cluster's status.
    Status,
    /// Asks for the chunks of this inode, as `fs info` does.
    Describe(u64),
    /// Asks who may write this inode.
    ShowAttachment(u64),
    /// Lets only one writer at a time use this inode.
    MakeExclusive(u64),
    /// Makes the client the writer of this exclusive inode.
    Claim(u64),
    /// Takes this inode from its writer by force.
    ForceDetach(u64),
}

/// An operation on the bytes of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ByteOp {
    /// Writes `data`, or appends it if `at` is `None`.
    Write {
        /// First byte.
        at: Option<u64>,
        /// The bytes to write.
        data: Vec<u8>,
        /// Acknowledge the write from the client's buffer.
        buffered: bool,
    },
    /// Reads a byte range.
    Read {
        /// First byte.
        at: u64,
        /// Length in bytes.
        length: u32,
    },
    /// Sets the file size.
    Truncate {
        /// The new size in bytes.
        size: u64,
    },
    /// Zeroes a byte range.
    Zero {
        /// First byte.
        at: u64,
        /// Length in bytes.
        length: u64,
        /// Also deallocate the range.
        discard: bool,
        /// Do not extend the file.
        keep_size: bool,
    },
    /// Lists the data and holes in a byte range.
    Extents {
        /// First byte.
        at: u64,
        /// Length in bytes.
        length: u64,
    },
    /// Writes `data` if the range currently holds `expected`.
    CompareWrite {
        /// First byte.
        at: u64,
        /// The expected bytes.
        expected: Vec<u8>,
        /// The new bytes.
        data: Vec<u8>,
    },
    /// Tells the client that its front end caches the file's data.
    Cached,
    /// Queries the file size.
    Length,
    /// Takes the file's first snapshot.
    Snapshot,
}

/// An operation on one directory. Directories and names are identified by number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NameOp {
    /// Create a file; fails if the name exists.
    Create {
        /// Directory.
        dir: u32,
        /// Name.
        name: u32,
    },
    /// Remove a file; fails if there is none.
    Remove {
        /// Directory.
        dir: u32,
        /// Name.
        name: u32,
    },
    /// Rename a file within its directory, failing if the new name exists or the old one does not.
    Rename {
        /// Directory.
        dir: u32,
        /// Old name.
        name: u32,
        /// New name.
        to: u32,
    },
    /// Looks a name up.
    Lookup {
        /// Directory.
        dir: u32,
        /// Name.
        name: u32,
    },
    /// Renames a file within its directory, replacing any existing target.
    Replace {
        /// Directory.
        dir: u32,
        /// Old name.
        name: u32,
        /// New name.
        to: u32,
    },
    /// Swaps two names of a directory; fails if either does not exist.
    Exchange {
        /// Directory.
        dir: u32,
        /// One name.
        name: u32,
        /// The other name.
        to: u32,
    },
    /// Creates an unlinked temporary file and leaves it open.
    Tmp {
        /// Directory whose layout it takes.
        dir: u32,
    },
    /// Unlinks a numbered file. It remains as an orphan while a client has it open.
    UnlinkFile {
        /// The file number.
        file: u32,
    },
}

impl NameOp {
    /// Returns the directory that the operation targets, or `None` for the root, which holds the numbered files.
    pub fn dir(&self) -> Option<u32> {
        match self {
            NameOp::Create { dir, .. }
            | NameOp::Remove { dir, .. }
            | NameOp::Rename { dir, .. }
            | NameOp::Lookup { dir, .. }
            | NameOp::Replace { dir, .. }
            | NameOp::Exchange { dir, .. }
            | NameOp::Tmp { dir } => Some(*dir),
            NameOp::UnlinkFile { .. } => None,
        }
    }
}

/// The result of a namespace operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameResult {
    /// Success, with the identity of the file that was created or found, or 0 if the operation returns none.
    Done(u64),
    /// The name (for Rename: the new one) exists.
    Exists,
    /// No such name.
    Missing,
}

/// The result of an application operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AppResult {
    /// The operation succeeded and returns nothing.
    Done,
    /// A compare-and-write found a mismatch at this byte offset and wrote nothing.
    Differs(u64),
    /// The content of each block read.
    Blocks(Vec<Seen>),
    /// Bytes read.
    Bytes(Vec<u8>),
    /// The offset at which an append was placed.
    Placed(u64),
    /// The file size in bytes.
    Length(u64),
    /// The offset and length of each extent, and whether it holds data rather than a hole.
    Extents(Vec<(u64, u64, bool)>),
    /// Outcome of a [`NameOp`].
    Name(NameResult),
    /// Outcome of a [`LockOp`].
    Lock(LockResult),
    /// The operation failed. A failed write may or may not have taken effect.
    Failed(String),
}
