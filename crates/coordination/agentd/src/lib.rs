//! The I/O of the host agent: the socket through which local programs reach an [`agent::Agent`], the supervision of
//! the node's services and of commands that must not outlive a lock or a membership, and the wait for a fence to end.

pub mod children;
pub mod group_hook;
pub mod locked_command;
pub mod rejoin;
mod server;
pub mod signals;
mod supervisor;

pub use server::Server;
pub use supervisor::{RESTART_VARIABLE, Services, Supervisor};
