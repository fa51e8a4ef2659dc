//! Decides whether a command conflicts with the reservation of a logical unit.

use crate::NexusId;
use crate::cdb::Cdb;

/// The conflict class of a command, after the tables of allowed commands in SPC-4 and SBC-3.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Conflict {
    /// Allowed under every reservation.
    Never,
    /// Reports state without accessing the medium. Only a RESERVE command excludes it.
    Status,
    /// Excluded by reservations for exclusive access.
    Read,
    /// Excluded by every kind of reservation.
    Write,
    /// [`Conflict::Never`] if the function holds for the CDB, and otherwise [`Conflict::Write`].
    WriteUnless(fn(&Cdb) -> bool),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Reservation {
    #[default]
    None,
    /// Made by RESERVE(6) or RESERVE(10). It ends with the nexus, and with a reset.
    Unit(NexusId),
}

impl Reservation {
    pub fn excludes(self, nexus: NexusId, conflict: Conflict, cdb: &Cdb) -> bool {
        match (self, conflict) {
            (Reservation::None, _) | (_, Conflict::Never) => false,
            (_, Conflict::WriteUnless(is_allowed)) if is_allowed(cdb) => false,
            (Reservation::Unit(holder), _) => holder != nexus,
        }
    }

    /// Does nothing unless `nexus` holds the reservation.
    pub fn release(&mut self, nexus: NexusId) {
        if *self == Reservation::Unit(nexus) {
            *self = Reservation::None;
        }
    }
}
