//! A SCSI target (SAM-5, SPC-4, SBC-3) for block devices. The crate does no I/O.
//!
//! A transport such as iSCSI gives [`Command`]s to a [`Target`], and acts on the [`Notice`]s that come back. The target
//! accesses storage through [`Submission`]s, which its owner passes to a [`block::Backend`].
//!
//! One table, in `table.rs`, describes every command. `docs/reference/scsi.md` lists the commands, pages and limits.
#![forbid(unsafe_code)]

mod attention;
mod cdb;
mod command;
mod commands;
mod context;
mod job;
pub mod limits;
mod requests;
mod reservation;
mod sense;
mod table;
mod target;
mod task_set;
mod unit;

pub use command::{Attribute, Buffer, Command, Lun, NexusId, Notice, Port, Residual, Response, Status, TaskId};
pub use requests::Submission;
pub use target::Target;
