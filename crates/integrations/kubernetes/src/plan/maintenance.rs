//! Decides when a cordoned node's host is in maintenance, during which its data is not re-replicated.

use serde::{Deserialize, Serialize};

/// It is stored before the cluster is changed, so that another operator can continue. Times are seconds since the Unix epoch.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "lowercase")]
pub enum Maintenance {
    #[default]
    None,
    Starting(u64),
    Running(u64),
    Ending,
    /// The node is still cordoned. Its maintenance has expired, or belongs to an administrator.
    Over,
}

#[derive(Clone, Copy)]
pub struct Facts {
    /// False for a deleted node, which is not expected back.
    pub is_cordoned: bool,
    pub is_responding: bool,
    pub is_in_maintenance: bool,
}

impl Maintenance {
    pub fn next(
        self,
        Facts { is_cordoned, is_responding, is_in_maintenance }: Facts,
        now: u64,
        limit: u64,
    ) -> Maintenance {
        use Maintenance::*;
        match self {
            None | Over if !is_cordoned => None,
            None if is_in_maintenance || limit == 0 => Over,
            // Cordoning a node that has failed must not delay its repair.
            None if is_responding => Starting(now),
            Starting(since) | Running(since) if !is_cordoned || now.abs_diff(since) >= limit => Ending,
            Starting(since) if is_in_maintenance => Running(since),
            Running(_) | Ending if !is_in_maintenance && is_cordoned => Over,
            Ending if !is_in_maintenance => None,
            unchanged => unchanged,
        }
    }

    /// Whether the host's maintenance, if it has one, is due to the cordon.
    pub fn is_automatic(self) -> bool {
        !matches!(self, Maintenance::None | Maintenance::Over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a second: `c` cordons, `u` uncordons, `x` kills the host, and an administrator starts maintenance with
    /// `m` and ends it with `e`. The result has `M` for each second in maintenance. The limit is 4 s.
    fn run(events: &str) -> String {
        let mut facts = Facts { is_cordoned: false, is_responding: true, is_in_maintenance: false };
        let mut state = Maintenance::None;
        let second = |(now, event)| {
            match event {
                'c' | 'u' => facts.is_cordoned = event == 'c',
                'm' | 'e' => facts.is_in_maintenance = event == 'm',
                _ => facts.is_responding &= event != 'x',
            }
            state = state.next(facts, now, 4);
            facts.is_in_maintenance |= matches!(state, Maintenance::Starting(_));
            facts.is_in_maintenance &= state != Maintenance::Ending;
            if facts.is_in_maintenance { 'M' } else { '.' }
        };
        (0..).zip(events.chars()).map(second).collect()
    }

    #[test]
    fn a_cordon_starts_one_maintenance_which_expires() {
        assert_eq!(run(".c.u.c"), ".MM..M");
        assert_eq!(run("cx......"), "MMMM....");
        assert_eq!(run("c......uc"), "MMMM....M");
        assert_eq!(run("xc.."), "....");
    }

    #[test]
    fn an_administrator_has_the_last_word() {
        assert_eq!(run("mc.....u."), "MMMMMMMMM");
        assert_eq!(run("c.e.."), "MM...");
    }
}
