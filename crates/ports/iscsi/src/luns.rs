//! Opens and closes the volumes of a target's LUNs, and keeps the SCSI target's logical units in step with them.

use crate::config;
use block::{Access, Backend, Error, Handle, Info, Tag};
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
    /// Why the last open failed. Only a change is logged.
    error: Option<Error>,
}

#[derive(Default)]
pub(crate) struct Luns {
    slots: BTreeMap<u8, Slot>,
    opens: Tag,
    /// Opens without an answer, including those of LUNs that have been removed since.
    unanswered: usize,
    /// The handles of removed LUNs.
    unused: Vec<Handle>,
    has_work: bool,
}

impl Luns {
    pub fn configure(&mut self, luns: &[config::Lun], scsi: &mut scsi::Target) {
        for (number, slot) in self.slots.extract_if(.., |_, slot| !luns.contains(&slot.config)) {
            scsi.remove_unit(scsi::Lun::new(number));
            if let State::Open(handle) = slot.state {
                self.unused.push(handle);
            }
        }
        for lun in luns {
            self.slots.entry(lun.number).or_insert_with(|| {
                scsi.add_unit(scsi::Lun::new(lun.number));
                Slot { config: lun.clone(), state: State::Closed, error: None }
            });
        }
        self.has_work = true;
    }

    /// Whether [`Self::open_and_close`] may have something to do.
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    pub fn is_closed(&self) -> bool {
        self.slots.is_empty() && self.unused.is_empty() && self.unanswered == 0
    }

    pub fn schedule_retries(&mut self, now: Instant) {
        for slot in self.slots.values_mut().filter(|slot| matches!(slot.state, State::Failed(retry) if retry <= now)) {
            slot.state = State::Closed;
            self.has_work = true;
        }
    }

    pub fn open_and_close(&mut self, backend: &mut dyn Backend) {
        self.has_work = false;
        self.unused.drain(..).for_each(|handle| backend.close(handle));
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
                if slot.error.take().is_some() {
                    tracing::info!("LUN {number} is ready: the volume {volume:?} is open");
                }
                slot.state = State::Open(handle);
                scsi.attach(scsi::Lun::new(*number), handle, info);
            }
            Err(error) => {
                if slot.error.as_ref() != Some(&error) {
                    tracing::warn!("LUN {number} is not ready, and will be retried: cannot open {volume:?}: {error}");
                }
                (slot.state, slot.error) = (State::Failed(now + RETRY_INTERVAL), Some(error));
                scsi.set_unavailable(scsi::Lun::new(*number));
            }
        }
    }
}
