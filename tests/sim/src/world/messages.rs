//! Message delivery in the simulated world, and the rules with which scenarios intercept messages.

use super::{Event, MS, S, US, World};
use crate::actor::SlotId;
use crate::coverage::{Fate, kind};
use crate::rng::Rng;
use crate::slot::Work;
use host::node::Input;
use std::io::Write;
use types::NodeId;
use wire::{Encoded, Msg};

/// Initial and maximum reconnect delay after a refused connection. The delay doubles each time, and messages sent
/// meanwhile are dropped.
const BACKOFF: (u64, u64) = (10 * MS, 500 * MS);
/// Number of frames in one simulated second at which the run is reported as a livelock.
const RUNAWAY: u64 = 400_000;
/// The most bytes of a message in the trace. With all their data, the messages of one run can take gigabytes.
const SENT_TEXT_MAX: usize = 4096;
const RECEIVED_TEXT_MAX: usize = 160;

/// A message in transit, as seen by a scenario's rule.
pub struct Envelope<'a> {
    /// When it was sent.
    pub now: u64,
    /// Sender's slot.
    pub from: SlotId,
    /// Receiver's slot.
    pub to: SlotId,
    /// The message.
    pub msg: &'a Msg,
}

/// What a scenario's rule does with a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Leaves it to the next rule, or to the network.
    Pass,
    /// Drops it.
    Drop,
    /// Holds it until [`World::release`].
    Hold,
    /// Delivers it now and once more after this many nanoseconds.
    Double(u64),
    /// Delivers it after this many nanoseconds.
    Delay(u64),
}

/// A scenario's message filter.
pub type Rule = Box<dyn FnMut(&Envelope<'_>) -> Verdict>;

impl World {
    /// Appends a rule and returns an id for [`Self::remove_rule`].
    pub fn add_rule(&mut self, rule: Rule) -> u32 {
        self.next_rule += 1;
        self.rules.push((self.next_rule, rule));
        self.next_rule
    }
    /// Removes a rule. Messages that it held stay held.
    pub fn remove_rule(&mut self, rule: u32) {
        self.rules.retain(|r| r.0 != rule);
    }

    /// Returns the number of messages that rules have dropped or held so far.
    pub fn intercepted(&self) -> u64 {
        self.intercepted
    }

    pub(super) fn send(&mut self, from: SlotId, to: NodeId, msg: Msg) {
        let Some(me) = self.slots[from.0].id else { return };
        let now = self.now;
        if self.rate.0 != now / S {
            self.rate = (now / S, 0);
        }
        self.rate.1 += 1;
        if self.rate.1 == RUNAWAY {
            return self.violation(format!("livelock: {RUNAWAY} frames within one second, the last from {me} to {to}"));
        }
        self.slots[from.0].peers.insert(to, now);
        let kind = kind(&msg);
        self.coverage.message(kind, Fate::Sent);
        self.coverage.refusals(&msg);
        let Some(to_slot) = self.names.get(&to).copied() else {
            // As on real links, a reset comes once per connection attempt, not once per message.
            let (until, wait) = self.refused.get(&(from, to)).copied().unwrap_or((0, BACKOFF.0));
            if now >= until {
                self.refused.insert((from, to), (now + wait, (wait * 2).min(BACKOFF.1)));
                self.push(now + 200 * US, Event::Reset { to: me, from: to });
            }
            return;
        };
        self.note(|| format!("{me} -> {to} {}", abbreviate(&msg, SENT_TEXT_MAX)));
        let mut verdict = Verdict::Pass;
        for (_, rule) in &mut self.rules {
            verdict = rule(&Envelope { now, from, to: to_slot, msg: &msg });
            if verdict != Verdict::Pass {
                self.trace.line(now, || format!("  the last message: {verdict:?}"));
                break;
            }
        }
        self.intercepted += u64::from(matches!(verdict, Verdict::Drop | Verdict::Hold));
        let frame = match verdict {
            Verdict::Drop => return self.coverage.message(kind, Fate::Lost),
            Verdict::Hold => return self.held.push((from, to_slot, me, to, msg)),
            _ => msg.encode(),
        };
        match verdict {
            Verdict::Double(later) => {
                self.push(now + 100 * US, Event::Deliver { from: me, to, frame: frame.clone() });
                self.push(now + later, Event::Deliver { from: me, to, frame });
            }
            Verdict::Delay(time) => self.push(now + time, Event::Deliver { from: me, to, frame }),
            _ => {
                let local = self.slots[from.0].host == self.slots[to_slot.0].host;
                let times = self.network.route(now, from, to_slot, local, &mut self.rng);
                self.fate(kind, times);
                for at in times.into_iter().flatten() {
                    let corrupt = !local && self.rng.ppm(self.network.config.corrupt);
                    let frame = if corrupt { flip(&frame, &mut self.rng) } else { frame.clone() };
                    self.push(at, Event::Deliver { from: me, to, frame });
                }
            }
        }
    }

    /// Records the fate of a message in the coverage counters.
    fn fate(&mut self, kind: &'static str, times: [Option<u64>; 2]) {
        match times {
            [None, _] => self.coverage.message(kind, Fate::Lost),
            [Some(at), again] => {
                if at - self.now > MS {
                    self.coverage.message(kind, Fate::Late);
                }
                if again.is_some() {
                    self.coverage.message(kind, Fate::Twice);
                }
            }
        }
    }

    pub(super) fn deliver(&mut self, from: NodeId, to: NodeId, frame: Encoded) {
        let (Some(a), Some(b)) = (self.names.get(&from).copied(), self.names.get(&to).copied()) else { return };
        let s = &self.slots[b.0];
        if s.id != Some(to) || s.node.is_none() {
            if let Ok(msg) = Msg::decode_frame(&frame) {
                self.coverage.message(kind(&msg), Fate::Void);
            }
            let s = &self.slots[b.0];
            // A powered-off host does not respond, whereas a running host refuses the connection.
            let there = self.hosts[s.host.0].power;
            let (until, wait) = self.refused.get(&(a, to)).copied().unwrap_or((0, BACKOFF.0));
            if there && self.now >= until && !self.network.is_cut(self.now, b, a) && self.rng.percent(90) {
                self.refused.insert((a, to), (self.now + wait, (wait * 2).min(BACKOFF.1)));
                let at = self.now + self.rng.range(50 * US, 2 * MS);
                self.push(at, Event::Reset { to: from, from: to });
            }
            return;
        }
        match Msg::decode_frame(&frame) {
            Ok(msg) => {
                self.refused.remove(&(a, to));
                self.coverage.message(kind(&msg), Fate::Received);
                self.trace.frame(self.now, b.0 as u64, &frame);
                self.note(|| format!("{to} <- {from} {}", abbreviate(&msg, RECEIVED_TEXT_MAX)));
                self.slots[b.0].peers.insert(from, self.now);
                if matches!((from, to, &msg), (NodeId::Cs(_), NodeId::Client(_), Msg::Read(_) | Msg::Version(_))) {
                    self.share_read_map((a, from), (b, to));
                }
                self.enqueue(b, Work::Input(Box::new(Input::Message(from, msg))));
            }
            Err(e) if self.network.config.corrupt == 0 => {
                self.violation(format!("failed to decode a message from {from} to {to}: {e}"));
            }
            Err(_) => {
                // A corrupt frame resets the connection on both sides.
                self.count("frame refused");
                self.push(self.now, Event::Reset { to, from });
                let at = self.now + self.rng.range(50 * US, 2 * MS);
                self.push(at, Event::Reset { to: from, from: to });
            }
        }
    }

    /// Returns the number of held messages.
    pub fn held(&self) -> usize {
        self.held.len()
    }
    /// Delivers the held messages that match `which`, oldest first, or drops them if `deliver` is false. Returns their
    /// number.
    pub fn release(&mut self, deliver: bool, mut which: impl FnMut(SlotId, SlotId, &Msg) -> bool) -> usize {
        let (go, stay): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.held).into_iter().partition(|h| which(h.0, h.1, &h.4));
        self.held = stay;
        let n = go.len();
        for (i, (_, _, from, to, msg)) in go.into_iter().enumerate() {
            if deliver {
                let at = self.now + 50 * US + i as u64;
                self.push(at, Event::Deliver { from, to, frame: msg.encode() });
            }
        }
        n
    }
    /// Resets the connection between two processes. Both are notified, and frames in flight still arrive.
    pub fn reset(&mut self, a: SlotId, b: SlotId) {
        if let (Some(x), Some(y)) = (self.slots[a.0].id, self.slots[b.0].id) {
            let at = self.now + self.rng.range(50 * US, 2 * MS);
            self.push(at, Event::Reset { to: x, from: y });
            self.push(at, Event::Reset { to: y, from: x });
        }
    }
}

/// Flips one random bit of the frame.
fn flip(frame: &Encoded, rng: &mut Rng) -> Encoded {
    let (mut head, mut payload) = (frame.head.to_vec(), frame.payload.to_vec());
    let at = rng.below((head.len() + payload.len()) as u64) as usize;
    let bit = 1 << rng.below(8);
    let n = head.len();
    if at < n {
        head[at] ^= bit
    } else {
        payload[at - n] ^= bit
    }
    Encoded { head: head.into(), payload: payload.into() }
}

/// Returns the first `limit` bytes of a message's description, without formatting the rest.
fn abbreviate(msg: &Msg, limit: usize) -> String {
    let mut text = vec![0; limit];
    let mut rest = &mut text[..];
    // The write fails when the buffer is full.
    _ = write!(rest, "{msg:?}");
    let length = limit - rest.len();
    String::from_utf8_lossy(&text[..length]).into_owned()
}
