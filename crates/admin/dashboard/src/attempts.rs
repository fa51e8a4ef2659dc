//! Limits the guessing of passwords. Does no I/O.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use trust::throttle::Throttle;
use types::Nanos;

/// How often a user may try to change their password in a period. It also limits the events that a viewer can cause.
pub const PASSWORD_CHANGES_MAX: u32 = 10;
const PASSWORD_CHANGE_PERIOD: Nanos = Nanos::from_secs(86_400);

#[derive(Default)]
pub struct Attempts {
    by_address: Throttle,
    /// A login clears the failures of its address. Without these, a viewer could log in between guesses at another user's
    /// password. The key is a hash of the name, which bounds the map and treats unknown names like known ones.
    by_name: BTreeMap<u8, Throttle>,
    hasher: RandomState,
    /// The start of each user's period, and the attempts in it.
    password_changes: BTreeMap<String, (Nanos, u32)>,
}

impl Attempts {
    /// The error is how long the address has to wait.
    pub fn try_login(&mut self, now: Nanos, from: IpAddr, user: Option<&str>) -> Result<(), Nanos> {
        self.by_address.try_attempt(now, from)?;
        user.map_or(Ok(()), |name| self.of_name(name).try_attempt(now, from))
    }

    pub fn record_login(&mut self, from: IpAddr, user: Option<&str>) {
        self.by_address.record_success(from);
        if let Some(name) = user {
            self.of_name(name).record_success(from);
        }
    }

    pub fn admit_password_change(&mut self, now: Nanos, user: &str) -> bool {
        self.password_changes.retain(|_, (start, _)| now.since(*start) < PASSWORD_CHANGE_PERIOD);
        let (_, count) = self.password_changes.entry(user.into()).or_insert((now, 0));
        *count = count.saturating_add(1);
        *count <= PASSWORD_CHANGES_MAX
    }

    fn of_name(&mut self, name: &str) -> &mut Throttle {
        self.by_name.entry(self.hasher.hash_one(name.trim().to_ascii_lowercase()) as u8).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_login_does_not_allow_more_guesses() {
        let (mut attempts, now, from) = (Attempts::default(), Nanos::from_secs(9), [192, 0, 2, 1].into());
        let guess = |name: &&str| {
            attempts.record_login(from, None);
            attempts.try_login(now, from, Some(name)).is_ok()
        };
        assert_eq!(["root", " ROOT"].repeat(20).into_iter().filter(guess).count(), 6);
    }

    #[test]
    fn password_changes_are_limited_per_user_and_period() {
        let (mut attempts, now) = (Attempts::default(), Nanos::from_secs(9));
        for (now, user) in [(now, "a"), (now, "b"), (now + PASSWORD_CHANGE_PERIOD, "a")] {
            assert_eq!((0..50).filter(|_| attempts.admit_password_change(now, user)).count(), 10);
        }
    }
}
