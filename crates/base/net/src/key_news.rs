//! What the link layer of a metadata server has learned about keys, and cannot act on without the replicated state.

use trust::Identity;
use wire::access::Redemption;

/// Beyond this many entries of one kind in a turn, the rest are ignored. Their senders come again.
const ENTRIES_MAX: usize = 256;

/// A connection of a host that has no key yet.
#[derive(Clone, Copy, Debug)]
pub struct Applicant(pub(crate) u64);

#[derive(Debug, Default)]
pub struct KeyNews {
    /// Each needs a reply through [`crate::Loop::reply_to_applicant`].
    pub redemptions: Vec<(Applicant, Redemption)>,
    /// The keys with which peers have connected.
    pub used: Vec<Identity>,
}

impl KeyNews {
    pub(crate) fn add_redemption(&mut self, from: Applicant, redemption: Redemption) {
        self.redemptions.extend((self.redemptions.len() < ENTRIES_MAX).then_some((from, redemption)));
    }

    pub(crate) fn add_used(&mut self, identity: &Identity) {
        self.used.extend((self.used.len() < ENTRIES_MAX).then(|| identity.clone()));
    }
}
