//! Fast devices beside slow ones: where the journal of a chunk server lies, and how to divide a device among its users.

pub mod advise;
pub mod configure;
pub mod journal;
