//! The I/O of the host agent: the socket through which local programs reach an [`agent::Agent`], and the supervision of
//! commands that must not outlive a lock.

pub mod children;
mod server;
pub mod signals;

pub use server::Server;
