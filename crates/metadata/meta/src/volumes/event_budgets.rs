//! Limits the events about volumes, which would otherwise push the warnings out of the event log. Each class has its own
//! limit, so that routine events cannot suppress the record of a command that has destroyed data.

use types::Nanos;
use types::rate_limit::FixedWindow;
use wire::volume::{SnapshotEvent, VolumeEvent};

const WINDOW_SECONDS: u64 = 60;
const EVENTS_PER_WINDOW: u32 = 100;

/// The limit for one class of events.
pub(crate) type EventBudget = FixedWindow<EVENTS_PER_WINDOW, WINDOW_SECONDS>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EventClass {
    /// The leader has taken or expired a snapshot for a schedule.
    Scheduled,
    /// A client has deleted a snapshot. The schedules of csnap stores do that too.
    SnapshotDeletion,
    /// A command may have destroyed the current content of a volume, or the definition of a target.
    Destructive,
    Other,
}

impl EventClass {
    pub fn of(event: &VolumeEvent) -> EventClass {
        match event {
            VolumeEvent::Deleted { .. }
            | VolumeEvent::Overwritten { .. }
            | VolumeEvent::Resized { .. }
            | VolumeEvent::TargetDeleted { .. } => EventClass::Destructive,
            VolumeEvent::Snapshot { event, .. } => match event {
                SnapshotEvent::RolledBack(_) => EventClass::Destructive,
                SnapshotEvent::Deleted(_) | SnapshotEvent::Dropped(_) => EventClass::SnapshotDeletion,
                SnapshotEvent::Taken(_)
                | SnapshotEvent::Cloned { .. }
                | SnapshotEvent::Flattened
                | SnapshotEvent::Converted
                | SnapshotEvent::Problem(_) => EventClass::Other,
            },
            VolumeEvent::Created { .. }
            | VolumeEvent::Renamed { .. }
            | VolumeEvent::Rekeyed { .. }
            | VolumeEvent::TargetCreated { .. }
            | VolumeEvent::TargetChanged { .. }
            | VolumeEvent::WriterRefused { .. }
            | VolumeEvent::GuestRefused { .. }
            | VolumeEvent::Backup(_)
            | VolumeEvent::Mirror(_)
            | VolumeEvent::GatewayStarted
            | VolumeEvent::GatewayStopped
            | VolumeEvent::GatewayFailed { .. }
            | VolumeEvent::Lun { .. } => EventClass::Other,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct EventBudgets {
    scheduled: EventBudget,
    snapshot_deletions: EventBudget,
    destructive: EventBudget,
    other: EventBudget,
}

impl EventBudgets {
    /// Counts an event, and returns whether it may be logged.
    pub fn admit(&mut self, class: EventClass, now: Nanos) -> bool {
        let budget = match class {
            EventClass::Scheduled => &mut self.scheduled,
            EventClass::SnapshotDeletion => &mut self.snapshot_deletions,
            EventClass::Destructive => &mut self.destructive,
            EventClass::Other => &mut self.other,
        };
        budget.admit(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_events_do_not_suppress_a_rollback_or_a_deletion() {
        let of_snapshot = |event| EventClass::of(&VolumeEvent::Snapshot { volume: "v".into(), event });
        let routine = [
            EventClass::Scheduled,
            of_snapshot(SnapshotEvent::Taken("s".into())),
            of_snapshot(SnapshotEvent::Deleted("s".into())),
        ];
        let mut budgets = EventBudgets::default();
        for class in routine {
            let admitted = (0..1000).filter(|_| budgets.admit(class, Nanos::ZERO)).count();
            assert_eq!(admitted, EVENTS_PER_WINDOW as usize, "{class:?}");
        }
        assert!(budgets.admit(of_snapshot(SnapshotEvent::RolledBack("s".into())), Nanos::ZERO));
        assert!(budgets.admit(EventClass::of(&VolumeEvent::Deleted { volume: "v".into() }), Nanos::ZERO));
    }
}
