//! Networking between processes: framing, reconnection, and one event loop for sockets, disk and timers.
//!
//! One thread runs one [`host::node::Node`]. In each iteration it waits for sockets, disk completions and deadlines,
//! delivers the inputs to the node, calls its `settle` method once, and starts the I/O that it requests. In a busy
//! iteration, further threads help it to copy, encrypt and decrypt the data of several connections at once.
mod address;
mod address_book;
mod blocking;
mod conn;
mod event_loop;
mod incoming;
mod io_threads;
mod key_news;
mod links;
mod log_limit;
mod notices;
mod path_watch;
mod peers;
mod polling;
mod receive;
mod redundancy;
mod send;
mod signals;
mod socket;
mod stats;
mod stop;
mod trace;
mod transport;
mod wall_clock;

pub use address_book::{AddressBook, check_addresses};
pub use blocking::{BlockingConnection, ConnectionError};
pub use event_loop::{Loop, LoopConfig, LoopError};
pub use key_news::{Applicant, KeyNews};
pub use notices::Notice;
pub use redundancy::PathEvent;
pub use signals::{HangupFlag, SignalFlag, TerminationFlag, stop_on_signals};
pub use stats::Stats;
pub use stop::Stop;

/// The `tracing` target of the lines about a command's connections.
pub const COMMAND_CONNECTION: &str = "command-connection";

/// What a process with a scoped key reports in place of the advice for a revoked host.
pub const SCOPED_KEY_REVOKED: &str = "this key was revoked; get a new one with `pstorage key create` on a storage host";
