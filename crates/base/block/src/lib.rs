//! The interface of a block device. Cluster volumes and local files implement it, and NBD, iSCSI, vhost-user and the
//! local block devices are adapters over it. The crate does no I/O.
//!
//! A [`Backend`] never blocks. Each call carries a [`Tag`] that the caller chooses, and is answered by exactly one
//! [`Event`] with that tag.
//!
//! # Guarantees of every backend
//!
//! * A request takes effect after all earlier modifications of the same bytes through this backend, whether or not they
//!   have completed. A caller that no longer wants a result can therefore ignore it.
//! * A flush makes all modifications durable that completed before it, through any handle of the device.
//! * A discarded range reads as zeros.
//! * A request waits while the storage is unavailable. It fails only for a reason that waiting does not remove.
#![forbid(unsafe_code)]

mod order;
mod request;

pub use order::RangeOrder;
pub use request::{COMPARE_REGION, Extent, Reply, Request, TRANSFER_MAX};

/// Identifies a call in its [`Event`]. It must be unique among the caller's unanswered calls.
pub type Tag = u64;

/// An open device. A backend never reuses a handle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Handle(pub u64);

/// What a handle may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    ReadOnly,
    ReadWrite,
}

/// The guest or program for which a gateway opens a device. An exclusive volume admits only one that writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum User {
    /// A process on this host, with the milliseconds from the boot to its start, or 0 if they are unknown.
    Process {
        pid: u32,
        start: u64,
    },
    /// A local block device, with a number that no other mapping has had since the boot.
    Device(u64),
    Remote(std::net::IpAddr),
    /// A client on this host whose process is not visible.
    Unknown,
}

/// Why a handle is closed although its user has not finished. Such a user may reconnect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interruption {
    ConnectionLost,
    /// The user has closed the connection without announcing it. Across a network, that may have been a fault.
    ClosedByPeer,
    /// The gateway stops.
    Shutdown,
}

/// The properties of a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Info {
    /// Size in bytes. Requests may have any alignment. Protocols with sectors ignore a partial last one.
    pub size: u64,
    pub access: Access,
    /// Writes that are not aligned to this many bytes are slower. It is also the unit in which space is freed.
    pub physical_block: u32,
    /// Whether [`Request::WriteZeroes`] is always faster than writing zeros.
    pub fast_zero: bool,
    /// Identifies the device. It is the same on all hosts, and survives a rename.
    pub id: [u8; 16],
}

/// Why a call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error("no such volume; `pstorage volume list` shows the existing ones")]
    NotFound,
    #[error("the request reaches beyond the end of the volume")]
    OutOfRange,
    #[error("the volume is open read-only")]
    ReadOnly,
    #[error("no space left for the volume's data; free space or add storage, then retry")]
    NoSpace,
    /// The request breaks a rule of [`Request`], or the handle is closed.
    #[error("invalid request: {0}")]
    Invalid(&'static str),
    /// The device cannot be opened for writing, because it has another writer. The text names it.
    #[error("{0}")]
    Owned(String),
    /// The device cannot be opened for writing, because this writer has been fenced. The text has the remedy.
    #[error("{0}")]
    Fenced(String),
    /// The storage failed. The text names the cause.
    #[error("{0}")]
    Io(String),
}

/// An answer or a notification from a [`Backend`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// Answers [`Backend::list`] with the names of all devices, sorted, or [`DirtyBitmaps::list_bitmaps`].
    Listed { tag: Tag, result: Result<Vec<String>, Error> },
    /// Answers [`Backend::open`].
    Opened { tag: Tag, result: Result<(Handle, Info), Error> },
    /// Answers [`Backend::submit`].
    Completed { tag: Tag, result: Result<Reply, Error> },
    /// An open device has a new size. Each of its handles gets this event.
    Resized { handle: Handle, size: u64 },
    /// A handle has lost its volume to another writer, and all its requests fail. The backend refuses its user's writes for as
    /// long as they would be unsafe.
    Fenced { handle: Handle },
}

/// Named records of the blocks that have changed since some earlier time. The answers come from [`Backend::take_events`].
pub trait DirtyBitmaps {
    /// Answers with an [`Event::Listed`] that names the device's bitmaps, oldest first. A missing device has none.
    fn list_bitmaps(&mut self, tag: Tag, device: &str);
    /// Is answered like [`Request::Extents`]. An extent counts as allocated if it may have changed.
    fn query_bitmap(&mut self, tag: Tag, handle: Handle, bitmap: &str, offset: u64, length: u64);
}

/// A set of named block devices.
pub trait Backend {
    /// Lists the devices.
    fn list(&mut self, tag: Tag);
    /// Opens a device. It may be opened any number of times.
    fn open(&mut self, tag: Tag, name: &str, access: Access);
    /// Like [`Self::open`], on behalf of a client of this process.
    fn open_for(&mut self, tag: Tag, name: &str, access: Access, _user: User) {
        self.open(tag, name, access);
    }
    /// Whether the handle's user may open the device for writing a second time.
    fn allows_more_handles(&mut self, _handle: Handle) -> bool {
        true
    }
    /// The access that opening a device for writing would give.
    fn access(&self, _name: &str) -> Access {
        Access::ReadWrite
    }
    /// Returns the source of a device's dirty bitmaps, if it can have any.
    fn dirty_bitmaps(&mut self, _name: &str) -> Option<&mut dyn DirtyBitmaps> {
        None
    }
    /// Starts a request. The backend validates it, so the caller need not know the current size.
    fn submit(&mut self, tag: Tag, handle: Handle, request: Request);
    /// Closes a handle. Its unfinished requests are still answered, but those that have not started may fail: their sender
    /// may be writing through another gateway by now. After the last handle, the device is flushed.
    fn close(&mut self, handle: Handle);
    /// Like [`Self::close`], but the user keeps an exclusive volume for as long as it may come back.
    fn interrupt(&mut self, handle: Handle, _cause: Interruption) {
        self.close(handle);
    }
    /// Moves the pending events to the end of `events`.
    fn take_events(&mut self, events: &mut Vec<Event>);
    /// Whether all calls have been answered and all devices have been closed and flushed.
    fn is_idle(&self) -> bool;
}
