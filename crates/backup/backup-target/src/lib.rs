//! Stores the objects of a backup repository in a directory or an S3 bucket.
//!
//! All calls block, and several threads may use one [`Target`] at once.

mod counts;
mod directory;
mod error;
mod name;
mod s3;
mod secret;

pub use counts::RequestCounts;
pub use directory::Directory;
pub use error::{Error, ErrorKind, ServerReply};
pub use s3::{Addressing, Credentials, RetryObserver, S3, S3Config};
pub use secret::Secret;

/// The longest listing that is accepted. This many packs of 32 MiB hold 128 TiB.
const MAX_LISTED_OBJECTS: usize = 1 << 22;

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// Relative to the root of the target, such as `data/21/2159dd`.
    pub name: String,
    pub size: u64,
    /// When the object was stored, by the target's own clock.
    pub modified: Option<jiff::Timestamp>,
    /// Whether its storage class may need a separate request, and hours, before the object can be read.
    pub is_archived: bool,
}

/// A store of immutable objects. A listing must reflect every change that finished before the listing began.
pub trait Target: Send + Sync {
    /// Stores an object atomically and durably.
    ///
    /// If the name is taken, the result is [`ErrorKind::AlreadyExists`]. That also happens when a retry finds the object
    /// of an attempt whose reply was lost. An S3 service without conditional writes replaces the object instead.
    fn create(&self, name: &str, data: &[u8]) -> Result<(), Error>;

    /// Reads a whole object of at most `limit` bytes.
    fn read(&self, name: &str, limit: usize) -> Result<Vec<u8>, Error>;

    /// Reads exactly `length` bytes.
    fn read_range(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>, Error>;

    /// Lists the objects at any depth below `directory`, in no particular order.
    fn list(&self, directory: &str) -> Result<Vec<Object>, Error>;

    /// Deletes an object durably. An object that does not exist counts as deleted.
    fn delete(&self, name: &str) -> Result<(), Error>;

    /// Frees the space of interrupted uploads, on a target where they leave anything behind.
    fn remove_partial_uploads(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Makes [`Self::read_range`] wait so long for a server that is unavailable, instead of ending with the usual retries.
    fn set_read_patience(&self, _patience: std::time::Duration) {}

    /// Whether a deletion has shown that the bucket is versioned. A deleted object then keeps its space.
    fn is_versioned(&self) -> bool {
        false
    }

    fn request_counts(&self) -> RequestCounts;
}
