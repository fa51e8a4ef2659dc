//! A byte stream between two processes of one host, through rings in shared memory. See
//! `docs/internals/formats/shared-memory.md`.
//!
//! Neither side trusts the other. Each keeps its own position, checks the peer's, and copies bytes out of the ring before
//! anything looks at them. A peer that writes nonsense can therefore do no more than it could on a socket.

mod channel;
mod handover;
mod mapping;
pub mod ring;

pub use channel::{Channel, PeerEnd};
pub use handover::Mailbox;
