//! Tests of event loops that talk over real sockets.

mod authenticated;
mod hostile;
mod links;
#[path = "../loops/mod.rs"]
mod loops;
mod paths;
mod shared_memory;
