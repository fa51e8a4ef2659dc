//! A SCSI target (SAM-5, SPC-4, SBC-3) for block devices. The crate does no I/O.
//!
//! A transport such as iSCSI gives [`Command`]s to a [`Target`], and acts on the [`Notice`]s that come back. The target
//! accesses storage through [`Submission`]s, which its owner passes to a [`block::Backend`].
//!
//! The gateways of a logical unit share its reservations, mode parameters and path states as one [`Record`]. A
//! [`Target::shared`] leaves it to its owner to store that record and to order its changes.
//!
//! One table, in `table.rs`, describes every command. `docs/reference/scsi.md` lists the commands, pages and limits.
#![forbid(unsafe_code)]

mod attention;
mod cdb;
mod change;
mod command;
mod commands;
mod context;
mod job;
pub mod limits;
mod persistent;
mod record;
mod requests;
mod reservation;
mod sense;
mod table;
mod target;
mod task_set;
mod unit;

pub use change::Incident;
pub use command::{Attribute, Buffer, Command, Lun, NexusId, Notice, Port, Residual, Response, Status, TaskId};
pub use commands::identity::{default_t10_dev_id, serial_number};
pub use persistent::{Persistent, Registration, Reservation, ReservationType};
pub use record::{Gateway, LOCKSPACE_PREFIX, Nexus, RECORD_MAX, RECORD_RESOURCE, Record, RecordError, Reset};
pub use requests::Submission;
pub use target::Target;
