//! Rate limiting of password attempts, per address and globally. It does no I/O and uses bounded memory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use types::Nanos;
use types::rate_limit::TokenBucket;

/// The number of attempts that an address may make before it has to wait.
const FREE_ATTEMPTS: u32 = 5;
/// The maximum delay for an address.
const WAIT_MAX: Nanos = Nanos::from_secs(60);
/// An address's attempt count is reset after it has been idle for this long.
const RESET_AFTER: Nanos = Nanos::from_secs(3600);
/// The maximum number of addresses tracked. When it is reached, the address whose delay ends first is evicted.
const MAX_ADDRESSES: usize = 1024;
/// The number of attempts that the global limit allows at once. It then allows one per [`ATTEMPT_COST`].
const GLOBAL_BURST: u64 = 200;
const ATTEMPT_COST: Nanos = Nanos::from_secs(1);
/// The last attempt of a burst starts from an empty bucket.
const GLOBAL_BURST_MS: u64 = (GLOBAL_BURST - 1) * ATTEMPT_COST.as_millis();

#[derive(Clone, Copy, Default)]
struct AddressState {
    attempts: u32,
    last: Nanos,
    until: Nanos,
}

/// Tracks password attempts.
#[derive(Default)]
pub struct Throttle {
    addresses: BTreeMap<IpAddr, AddressState>,
    global: TokenBucket<GLOBAL_BURST_MS>,
}

/// Returns the key under which an address is limited: the IPv4 address, or the /64 prefix of an IPv6 address (RFC
/// 4291).
fn address_key(a: IpAddr) -> IpAddr {
    match a.to_canonical() {
        IpAddr::V6(a) => IpAddr::V6((a.to_bits() >> 64 << 64).into()),
        v4 => v4,
    }
}

impl Throttle {
    /// Records a password attempt from `from`, or returns how long the address has to wait.
    pub fn try_attempt(&mut self, now: Nanos, from: IpAddr) -> Result<(), Nanos> {
        let from = address_key(from);
        let mut s = self.addresses.get(&from).copied().unwrap_or_default();
        if now.since(s.last) >= RESET_AFTER {
            s = AddressState::default();
        }
        if now < s.until {
            return Err(s.until.since(now));
        }
        // The global limit refills in whole seconds.
        let second = Nanos::from_secs(now.as_millis() / 1000);
        if self.global.blocked_until(second).is_some() {
            return Err(ATTEMPT_COST);
        }
        self.global.spend(second, ATTEMPT_COST);
        s.attempts += 1;
        s.last = now;
        let over = s.attempts.saturating_sub(FREE_ATTEMPTS);
        if over > 0 {
            s.until = now + Nanos(1_000_000_000 << (over - 1).min(16)).min(WAIT_MAX);
        }
        if !self.addresses.contains_key(&from)
            && self.addresses.len() >= MAX_ADDRESSES
            && let Some(least) = self.addresses.iter().min_by_key(|(_, s)| (s.until, s.last)).map(|(a, _)| *a)
        {
            self.addresses.remove(&least);
        }
        self.addresses.insert(from, s);
        Ok(())
    }
    /// Clears the address's attempts after a successful login.
    pub fn record_success(&mut self, from: IpAddr) {
        self.addresses.remove(&address_key(from));
        self.global.refund(ATTEMPT_COST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a(n: u32) -> IpAddr {
        IpAddr::V4(n.into())
    }

    #[test]
    fn repeated_attempts_slow_only_their_own_address() {
        let mut t = Throttle::default();
        let (mut now, mut waits) = (Nanos::from_secs(10_000), vec![]);
        for _ in 0..1000 {
            while let Err(wait) = t.try_attempt(now, a(1)) {
                waits.push(wait.0 / 1_000_000_000);
                now = now + wait;
            }
            assert_eq!(t.try_attempt(now, a(2)), Ok(()));
            t.record_success(a(2));
        }
        assert_eq!(waits[..8], [1, 2, 4, 8, 16, 32, 60, 60]);
        assert!(now > Nanos::from_secs(10_000 + 900 * 60), "1000 attempts must take at least 15 hours");
        t.record_success(a(1));
        assert_eq!(t.try_attempt(now, a(1)), Ok(()), "a successful login must reset the delay");
    }

    #[test]
    fn global_limit_applies_and_memory_is_bounded() {
        let (mut t, now) = (Throttle::default(), Nanos::from_secs(50));
        let taken = (0..100_000).filter(|n| t.try_attempt(now, a(*n)).is_ok()).count();
        assert!((200..=250).contains(&taken), "{taken}");
        let later = now + Nanos::from_secs(10);
        assert_eq!((0..100).filter(|n| t.try_attempt(later, a(1 << 20 | *n)).is_ok()).count(), 10);
        for n in 0..5000u64 {
            let _ = t.try_attempt(Nanos::from_secs(100 + n), a(n as u32));
        }
        assert!(t.addresses.len() <= MAX_ADDRESSES);
    }

    #[test]
    fn ipv6_prefix_counts_as_one_address() {
        let mut t = Throttle::default();
        let v6 = |last: u16| IpAddr::V6([0x2001, 0xdb8, 0, 1, 0, 0, 0, last].into());
        let now = Nanos::from_secs(9);
        assert_eq!((0..20).filter(|n| t.try_attempt(now, v6(*n)).is_ok()).count(), FREE_ATTEMPTS as usize + 1);
    }
}
