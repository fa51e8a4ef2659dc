//! Scenarios for a cluster with a preferred site.

use super::super::fixture::{ensure, expect_value};
use super::fixture::{Sites, THIRD, config};
use super::paths::{DETECTION_TIME, ask, leaders_report};
use crate::catalog::Script;
use crate::world::{MS, S};
use wire::Msg;
use wire::admin::{AdminMsg, Reply, Request};
use wire::events::Kind;
use wire::failover::PreferenceState;

/// A current site that is preferred has the leader within this time.
const TRANSFER_TIME: u64 = 15 * S;

pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "preferred-site-continues",
            "the site without the leader is preferred, and continues when the link fails",
            continues as Script,
        ),
        (
            "preferred-site-is-lost",
            "the other site takes over, and keeps the leadership until the preferred one has caught up",
            is_lost,
        ),
        (
            "preferred-site-is-behind",
            "the link fails while the preferred site catches up, and the site with the recent writes continues",
            is_behind,
        ),
        (
            "preferred-site-lacks-a-path",
            "the leadership stays away from a preferred site that cannot reach the witness",
            lacks_a_path,
        ),
    ]
}

impl Sites {
    fn request_preference(&mut self, site: Option<String>) -> Result<Reply, String> {
        let leader = self.c.leader()?;
        let message = ask(&mut self.c, leader, AdminMsg::Request(Request::PreferSite { site }).into())?;
        if let Msg::Admin(inner) = &message
            && let AdminMsg::Reply(reply) = &**inner
        {
            return Ok(reply.clone());
        }
        Err(format!("unexpected reply {message:?}"))
    }

    /// Repeats the request until it is committed, as the command does.
    pub fn prefer(&mut self, place: Option<usize>) -> Result<(), String> {
        let site = place.map(|place| self.location(place).room().to_owned());
        for _ in 0..TRANSFER_TIME / (20 * MS) {
            if let Ok(Reply::Status(_)) = self.request_preference(site.clone()) {
                return Ok(());
            }
            self.c.driver.run_for(20 * MS);
        }
        Err("the preference was not committed".into())
    }

    fn leading_place(&mut self) -> Option<usize> {
        self.c.leader().ok().map(|leader| self.place_of(leader))
    }

    pub fn await_leader_in(&mut self, place: usize) -> Result<(), String> {
        for _ in 0..TRANSFER_TIME / (100 * MS) {
            if self.leading_place() == Some(place) {
                return Ok(());
            }
            self.c.driver.run_for(100 * MS);
        }
        Err(format!("the leadership has not moved to site {place}: {:?}", leaders_report(&mut self.c)))
    }

    /// Fails if another place leads at any moment of this time.
    fn keep_leader_in(&mut self, place: usize, time: u64) -> Result<(), String> {
        for _ in 0..time / (100 * MS) {
            self.c.driver.run_for(100 * MS);
            ensure(self.leading_place() == Some(place), format!("the leadership has left site {place}"))?;
        }
        Ok(())
    }

    fn expect_preference(&mut self, state: PreferenceState) -> Result<(), String> {
        let found = leaders_report(&mut self.c)?.preference.map(|preference| preference.state);
        ensure(found == Some(state), format!("expected {state:?}, but the leader reports {found:?}"))
    }

    /// Cuts the link, and checks that only this site writes.
    fn expect_to_continue(&mut self, site: usize) -> Result<(), String> {
        self.cut(0, 1);
        let (waiting, _) = self.c.driver.begin_write(self.c.clients[1 - site], 1, 0)?;
        self.c.settled_write(self.c.clients[site], 0)?;
        self.keep_leader_in(site, 20 * S)?;
        ensure(self.c.driver.result(waiting).is_none(), "both sites have written")
    }
}

/// Returns the cluster, the site that has the leader, and the other site.
fn start(mutant: Option<&str>) -> Result<(Sites, usize, usize), String> {
    let mut s = Sites::start(config(2, 4, (4, 2)), mutant)?;
    let first = s.leading_place().filter(|place| *place != THIRD).ok_or("no site leads")?;
    s.c.settled_write(s.c.clients[first], 0)?;
    Ok((s, first, 1 - first))
}

fn continues(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, other, preferred) = start(mutant)?;
    for name in ["elsewhere", "witness", ""] {
        let reply = s.request_preference(Some(name.into()))?;
        ensure(matches!(reply, Reply::Refused(_)), format!("the site `{name}` was not refused"))?;
    }
    s.prefer(Some(preferred))?;
    s.c.driver.run_for(TRANSFER_TIME);
    s.expect_to_continue(preferred)?;
    s.expect_preference(PreferenceState::Leading)?;
    s.heal();
    s.settle()?;

    s.prefer(None)?;
    s.keep_leader_in(preferred, TRANSFER_TIME)?;
    s.prefer(Some(other))?;
    s.await_leader_in(other)?;
    ensure(s.c.events(Kind::SitePreferred)?.len() == 3, "the events are wrong")?;
    s.c.driver.finish()
}

fn is_lost(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, preferred, other) = start(mutant)?;
    s.prefer(Some(preferred))?;
    s.power_off(preferred);
    s.await_leader_in(other)?;
    let value = s.c.settled_write(s.c.clients[other], 0)?;

    // Its metadata server returns long before its disks.
    let server = s.c.mds[preferred];
    s.power_on(preferred);
    let disks = Vec::from_iter(s.c.cs.iter().copied().filter(|cs| s.place_of(*cs) == preferred));
    let rule = s.c.hold(move |from, _, _| disks.contains(&from));
    s.keep_leader_in(other, 2 * TRANSFER_TIME)?;
    s.expect_preference(PreferenceState::Behind)?;
    s.c.driver.world.remove_rule(rule);
    s.settle()?;
    s.await_leader_in(preferred)?;
    expect_value("read in the preferred site", s.c.driver.read(s.c.clients[preferred], 0, 0)?, value)?;

    // A restart of the leader moves the leadership only for a while.
    s.c.kill(&[server]);
    s.await_leader_in(other)?;
    s.c.start(&[server]);
    s.await_leader_in(preferred)?;
    s.c.driver.finish()
}

fn is_behind(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, preferred, other) = start(mutant)?;
    s.prefer(Some(preferred))?;
    s.power_off(preferred);
    s.await_leader_in(other)?;
    s.c.settled_write(s.c.clients[other], 0)?;
    s.keep_leader_in(other, TRANSFER_TIME)?;
    s.power_on(preferred);
    s.keep_leader_in(other, 5 * S)?;
    s.expect_to_continue(other)?;
    s.heal();
    s.settle()?;
    s.await_leader_in(preferred)?;
    s.c.driver.finish()
}

fn lacks_a_path(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, other, preferred) = start(mutant)?;
    s.cut(preferred, THIRD);
    s.c.driver.run_for(DETECTION_TIME);
    s.prefer(Some(preferred))?;
    s.keep_leader_in(other, 2 * TRANSFER_TIME)?;
    s.expect_preference(PreferenceState::VotersUnavailable)?;
    s.heal();
    s.await_leader_in(preferred)?;
    s.c.driver.finish()
}
