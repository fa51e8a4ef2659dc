//! Connects an engine whose LUNs have several gateways to the host agent.

use super::Engine;
use multipath::{Agent, Coordinator, Event, Failure};
use types::{Incarnation, Nanos};
use wire::coordination::Notice;

pub(super) const JOINING: &str = "the gateway has not joined the lockspaces of its LUNs yet";
const SUSPENDED: &str = "the node has no lease, because no metadata leader replies";

impl Engine {
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.luns.coordinator.as_ref()
    }

    /// Whether logins are accepted.
    pub fn is_ready(&self) -> bool {
        self.shared.policy.obstacle.is_none()
    }

    pub fn on_notice(&mut self, notice: Notice) {
        if let Some(coordinator) = &mut self.luns.coordinator {
            coordinator.on_notice(notice, &mut self.shared.scsi);
        }
    }

    pub fn on_fenced(&mut self, client: Incarnation) {
        self.luns.coordinator.iter_mut().for_each(|coordinator| coordinator.on_fenced(client));
    }

    /// Handles the lapse or the renewal of the node's lease. Without one, commands wait. An initiator that has other paths
    /// should use them instead, so its session ends.
    pub fn set_suspended(&mut self, is_suspended: bool) {
        self.shared.policy.obstacle = Some(if is_suspended { SUSPENDED } else { JOINING });
        if is_suspended && self.luns.has_peers() {
            self.connections
                .keys()
                .copied()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|id| self.disconnect(id, SUSPENDED));
        }
    }

    /// Runs the coordinator. `now` and `lease_end` are times of the agent's clock.
    pub fn coordinate(&mut self, now: Nanos, lease_end: Nanos, agent: &mut dyn Agent) -> Result<Vec<Event>, Failure> {
        let mut events = Vec::new();
        while let Some(coordinator) = &mut self.luns.coordinator {
            coordinator.set_lease(lease_end);
            coordinator.advance(now, &mut self.shared.scsi, agent)?;
            for event in coordinator.take_events() {
                match event {
                    Event::Refused { handle, reason } => {
                        self.luns.on_refused(handle, reason, &mut self.shared.scsi, self.now)
                    }
                    other => events.push(other),
                }
            }
            if self.shared.scsi.take_cold_reset() {
                self.log.warn(format_args!("an initiator has reset the target through another gateway"));
                self.close_all();
            } else if !self.shared.scsi.has_notices() {
                break;
            }
            // A command whose data has arrived with it runs now, and may ask for a change.
            self.deliver_notices();
        }
        self.shared.policy.obstacle.take_if(|obstacle| *obstacle == JOINING && self.luns.is_settled());
        Ok(events)
    }

    /// Notes which ports have a gateway, for discovery.
    pub(super) fn update_running_ports(&mut self) {
        let records = self.luns.coordinator.iter().flat_map(Coordinator::records);
        self.shared.policy.running = records.flat_map(|(_, record)| &record.gateways).map(|g| g.port).collect();
    }
}
