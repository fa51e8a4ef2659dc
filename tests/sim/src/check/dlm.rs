//! Checks the lock manager from what its programs send and receive. It shares no rule with the implementation.
//!
//! A program holds a mode from the arrival of the grant until it submits a request that may lower it. Programs with valid
//! leases must hold compatible modes. A value block must be one that was submitted, must follow the value that its writer
//! read, must not be older than an acknowledged one, and must be invalid if its writer never released its lock.

use super::leases::{Leases, Pid};
use std::collections::BTreeMap;
use wire::coordination::locks::{LockId, Mode, Value};

/// A lock of a program.
pub type Holder = (Pid, LockId);

/// For each mode, the modes that other locks may not have.
fn conflicts(mode: Mode) -> &'static [Mode] {
    use Mode::{Cr, Cw, Ex, Nl, Pr, Pw};
    match mode {
        Nl => &[],
        Cr => &[Ex],
        Cw => &[Pr, Pw, Ex],
        Pr => &[Cw, Pw, Ex],
        Pw => &[Cw, Pr, Pw, Ex],
        Ex => &[Cr, Cw, Pr, Pw, Ex],
    }
}

/// Whether a lock in this mode keeps all others from changing the value block.
fn excludes_writers(mode: Mode) -> bool {
    conflicts(mode).contains(&Mode::Pw)
}

/// Whether a lock in this mode may change the value block.
pub fn may_write(mode: Mode) -> bool {
    matches!(mode, Mode::Pw | Mode::Ex)
}

/// Returns the mode that a lock has throughout a conversion: the strongest that both modes include.
pub fn during_conversion(from: Mode, to: Mode) -> Mode {
    let includes = |strong: Mode, weak: Mode| conflicts(weak).iter().all(|mode| conflicts(strong).contains(mode));
    [from, to].into_iter().find(|mode| includes(from, *mode) && includes(to, *mode)).unwrap_or(Mode::Cr)
}

/// What was known about a resource when a request was submitted.
#[derive(Clone, Copy, Debug)]
pub struct Submission {
    at: u64,
    newest: u64,
}

/// The observed history of one resource, which must keep a lock throughout so that its value block stays.
#[derive(Default)]
pub struct Resource {
    holders: BTreeMap<Holder, Mode>,
    /// The writers that have not submitted a release: when they were granted, and the sequence number that they know.
    writers: BTreeMap<Holder, (u64, u64)>,
    /// For each submitted value, which is its index, the sequence number that it must get.
    submitted: Vec<u64>,
    /// The value with each sequence number that was read.
    seen: BTreeMap<u64, usize>,
    /// The highest sequence number that was acknowledged or read.
    newest: u64,
}

impl Resource {
    /// Describes a request that is submitted now.
    pub fn submit(&self, leases: &Leases) -> Submission {
        Submission { at: leases.now, newest: self.newest }
    }

    /// Returns a unique value to store after the one with sequence number `read`.
    pub fn new_value(&mut self, read: u64) -> Vec<u8> {
        self.submitted.push(read + 1);
        (self.submitted.len() - 1).to_string().into_bytes()
    }

    /// Records that the value with this sequence number was acknowledged.
    pub fn acknowledge(&mut self, sequence: u64) {
        self.newest = self.newest.max(sequence);
    }

    /// Records that a lock may have as little as `mode` from now on, and that it may store a value.
    pub fn lower(&mut self, holder: Holder, mode: Mode) {
        self.writers.remove(&holder);
        if mode == Mode::Nl {
            self.holders.remove(&holder)
        } else {
            self.holders.insert(holder, mode)
        };
    }

    /// Records that a lock has `mode`, and knows the value with this sequence number.
    pub fn hold(&mut self, holder: Holder, mode: Mode, sequence: u64, leases: &Leases) -> Result<(), String> {
        self.lower(holder, mode);
        self.writers.retain(|_, (_, known)| *known >= self.newest);
        self.writers.extend(may_write(mode).then_some((holder, (leases.now, sequence))));
        self.check_holders(holder.0, leases)
    }

    /// Forgets the modes of a program that has stopped.
    pub fn end(&mut self, pid: Pid) {
        self.holders.retain(|holder, _| holder.0 != pid);
    }

    /// Checks the locks of `pid` against all others.
    pub fn check_holders(&self, pid: Pid, leases: &Leases) -> Result<(), String> {
        let valid = || self.holders.iter().filter(|(holder, _)| leases.is_valid(holder.0));
        for (own, mode) in valid().filter(|(holder, _)| holder.0 == pid) {
            if let Some((other, with)) = valid().find(|(other, with)| *other != own && conflicts(*mode).contains(with))
            {
                return Err(format!("incompatible locks: {own:?} has {mode} while {other:?} has {with}"));
            }
        }
        Ok(())
    }

    /// Checks the value block that came with a grant of `mode`.
    pub fn read(
        &mut self,
        holder: Holder,
        mode: Mode,
        value: &Value,
        asked: Submission,
        leases: &Leases,
    ) -> Result<(), String> {
        let Value { bytes, sequence, is_invalid } = value;
        if *sequence > 0 || !bytes.is_empty() {
            let index = str::from_utf8(bytes).ok().and_then(|text| text.parse::<usize>().ok());
            let Some(index) = index.filter(|index| self.submitted.get(*index) == Some(sequence)) else {
                return Err(format!("invented value block: no program submitted {value:?}"));
            };
            if *self.seen.entry(*sequence).or_insert(index) != index {
                return Err(format!("lost value block: two values have the sequence number {sequence}"));
            }
        }
        // No writer can have followed a grant that still holds and excludes writers.
        let is_current = excludes_writers(mode) && leases.is_valid(holder.0);
        let newest = if is_current { self.newest } else { asked.newest };
        if *sequence < newest {
            return Err(format!(
                "lost value block: {holder:?} read number {sequence} after number {newest} was stored"
            ));
        }
        let has_died = |(other, (granted, known)): &(&Holder, &(u64, u64))| {
            **other != holder && known == sequence && excludes_writers(mode) && (is_current || *granted < asked.at)
        };
        if let Some((writer, _)) = self.writers.iter().find(has_died).filter(|_| !is_invalid) {
            return Err(format!("{holder:?} read a valid value block, although its writer {writer:?} has died"));
        }
        self.acknowledge(*sequence);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Holder = (1, LockId(1));
    const B: Holder = (2, LockId(1));

    fn leases() -> Leases {
        let mut leases = Leases::default();
        leases.renew(A.0, 10);
        leases.renew(B.0, 20);
        leases
    }

    #[test]
    fn modes_conflict_only_while_both_leases_are_valid() {
        let (mut resource, mut leases) = (Resource::default(), leases());
        resource.hold(A, Mode::Pr, 0, &leases).unwrap();
        assert!(resource.hold(B, Mode::Cw, 0, &leases).is_err());
        leases.now = 10;
        resource.hold(B, Mode::Cw, 0, &leases).unwrap();
        leases.renew(A.0, 30);
        assert!(resource.check_holders(A.0, &leases).is_err());
        assert_eq!(during_conversion(Mode::Pr, Mode::Cw), Mode::Cr);
    }

    #[test]
    fn lost_invented_and_forked_values_are_reported() {
        let (mut resource, leases) = (Resource::default(), leases());
        let (first, fork) = (resource.new_value(0), resource.new_value(0));
        let mut read = |bytes: &[u8], sequence| {
            let value = Value { bytes: bytes.to_vec().into(), sequence, is_invalid: false };
            resource.read(B, Mode::Pr, &value, resource.submit(&leases), &leases)
        };
        assert_eq!((read(b"", 0), read(&first, 1)), (Ok(()), Ok(())));
        assert!(read(b"", 0).is_err() && read(&fork, 1).is_err() && read(&first, 2).is_err() && read(b"7", 2).is_err());
    }
}
