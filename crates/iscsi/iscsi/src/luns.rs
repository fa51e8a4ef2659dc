//! Opens and closes the volumes of a target's LUNs, and keeps the SCSI target's logical units and their lockspaces in
//! step with them.

use crate::config;
use block::{Access, Backend, Error, Handle, Info, Tag};
use multipath::Coordinator;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Keeps the tags of opens apart from those of the SCSI target, which count up from 1.
const FIRST_TAG: Tag = 1 << 62;

enum State {
    Closed,
    /// To be opened again at this time.
    Failed(Instant),
    Opening(Tag),
    Open(Handle),
}

struct Slot {
    config: config::Lun,
    state: State,
    /// Why the LUN was last not ready. Only a change is logged.
    error: Option<String>,
    has_failed_to_open: bool,
}

#[derive(Default)]
pub(crate) struct Luns {
    /// `None` if this is the target's only gateway.
    pub coordinator: Option<Coordinator>,
    slots: BTreeMap<u8, Slot>,
    opens: Tag,
    /// Opens without an answer, including those of LUNs that have been removed since.
    unanswered: usize,
    /// The handles of removed LUNs.
    unused: Vec<Handle>,
    has_work: bool,
    /// The gateway is stopping under initiators, which will reconnect.
    pub is_interrupted: bool,
}

impl Luns {
    pub fn new(coordinator: Option<Coordinator>) -> Luns {
        Luns { coordinator, ..Luns::default() }
    }

    pub fn configure(&mut self, luns: &[config::Lun], scsi: &mut scsi::Target) {
        self.remove(|old| !luns.iter().any(|lun| lun.is_same_disk(old)), true, scsi);
        for lun in luns {
            let address = scsi::Lun::new(lun.number);
            self.slots.entry(lun.number).or_insert_with(|| {
                scsi.add_unit(address);
                scsi.set_t10_dev_id(address, lun.t10_dev_id.clone());
                Slot { config: lun.clone(), state: State::Closed, error: None, has_failed_to_open: false }
            });
            scsi.set_exclusive(address, !lun.cluster_mode);
            scsi.set_write_through(address, lun.write_through);
        }
    }

    pub fn shut_down(&mut self, scsi: &mut scsi::Target) {
        self.remove(|_| true, false, scsi);
    }

    fn remove(&mut self, is_removed: impl Fn(&config::Lun) -> bool, is_deleted: bool, scsi: &mut scsi::Target) {
        for (number, slot) in self.slots.extract_if(.., |_, slot| is_removed(&slot.config)) {
            scsi.remove_unit(scsi::Lun::new(number));
            if let State::Open(handle) = slot.state {
                self.coordinator.iter_mut().for_each(|coordinator| coordinator.remove(handle, is_deleted));
                self.unused.push(handle);
            }
        }
        self.has_work = true;
    }

    /// Whether every LUN is served or has failed.
    pub fn is_settled(&self) -> bool {
        let is_settled = |slot: &Slot| slot.error.is_some() || matches!(slot.state, State::Open(_));
        self.slots.values().all(is_settled) && self.coordinator.as_ref().is_none_or(Coordinator::has_joined)
    }

    pub fn has_slots(&self) -> bool {
        !self.slots.is_empty()
    }

    pub fn has_peers(&self) -> bool {
        self.coordinator.as_ref().is_some_and(Coordinator::has_peers)
    }

    /// Closes the volume of a LUN that is fenced or whose lockspace cannot be used, in order to open it again later.
    pub fn on_refused(&mut self, handle: Handle, reason: String, scsi: &mut scsi::Target, now: Instant) {
        if let Some(slot) = self.slots.values_mut().find(|slot| matches!(slot.state, State::Open(h) if h == handle)) {
            slot.fail(reason, scsi, now);
            self.unused.push(handle);
            self.has_work = true;
        }
    }

    /// Whether [`Self::open_and_close`] may have something to do.
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    pub fn is_closed(&self) -> bool {
        let has_left = self.coordinator.as_ref().is_none_or(Coordinator::is_empty);
        self.slots.is_empty() && self.unused.is_empty() && self.unanswered == 0 && has_left
    }

    pub fn schedule_retries(&mut self, now: Instant) {
        for slot in self.slots.values_mut().filter(|slot| matches!(slot.state, State::Failed(retry) if retry <= now)) {
            slot.state = State::Closed;
            self.has_work = true;
        }
    }

    pub fn open_and_close(&mut self, backend: &mut dyn Backend) {
        self.has_work = false;
        for handle in self.unused.drain(..) {
            if self.is_interrupted {
                backend.interrupt(handle, block::Interruption::Shutdown)
            } else {
                backend.close(handle)
            }
        }
        for slot in self.slots.values_mut() {
            if matches!(slot.state, State::Closed) {
                let tag = FIRST_TAG + self.opens;
                self.opens += 1;
                self.unanswered += 1;
                slot.state = State::Opening(tag);
                let access = if slot.config.read_only { Access::ReadOnly } else { Access::ReadWrite };
                backend.open(tag, &slot.config.volume, access);
            }
        }
    }

    pub fn on_opened(
        &mut self,
        tag: Tag,
        result: Result<(Handle, Info), Error>,
        scsi: &mut scsi::Target,
        now: Instant,
    ) {
        self.unanswered = self.unanswered.saturating_sub(1);
        let Some(slot) = self.slots.values_mut().find(|slot| matches!(slot.state, State::Opening(t) if t == tag))
        else {
            self.unused.extend(result.map(|(handle, _)| handle));
            self.has_work = true;
            return;
        };
        let config::Lun { number, volume, .. } = &slot.config;
        match result {
            Ok((handle, info)) => {
                if slot.has_failed_to_open {
                    tracing::info!("the volume {volume:?} of LUN {number} is open now");
                }
                (slot.state, slot.has_failed_to_open) = (State::Open(handle), false);
                scsi.attach(scsi::Lun::new(*number), handle, info);
                if let Some(coordinator) = &mut self.coordinator {
                    let t10_dev_id = slot.config.t10_dev_id_for(info.id);
                    coordinator.add(multipath::Unit { lun: *number, t10_dev_id, device: info.id, handle });
                }
            }
            Err(error) => {
                slot.fail(format!("cannot open {volume:?}: {error}"), scsi, now);
                slot.has_failed_to_open = true;
            }
        }
    }
}

impl Slot {
    fn fail(&mut self, reason: String, scsi: &mut scsi::Target, now: Instant) {
        if self.error.as_ref() != Some(&reason) {
            tracing::warn!("LUN {} is not ready, and will be retried: {reason}", self.config.number);
        }
        (self.state, self.error) = (State::Failed(now + RETRY_INTERVAL), Some(reason));
        scsi.set_unavailable(scsi::Lun::new(self.config.number));
    }
}
