//! The I/O of the host agent: the socket through which local programs reach an [`agent::Agent`], and the supervision of
//! the node's services and of commands that must not outlive a lock.

pub mod children;
mod server;
pub mod signals;
mod supervisor;

pub use server::Server;
pub use supervisor::{RESTART_VARIABLE, Services, Supervisor};
