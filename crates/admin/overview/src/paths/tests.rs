//! Tests what `status` says about broken paths in two sites with a witness.

use super::*;
use crate::sites::Sites;
use types::CsId;
use wire::failover::{PathRisk, Preference, PreferenceState};
use wire::risks::{Effect, FailurePoint, Risks};
use wire::sites::SitesReport;
use wire::status::{ClusterReport, CsReport, MdsReport};

fn location(id: u32) -> Location {
    Location::of_room(["a", "b", "witness"][id as usize - 1]).unwrap()
}

/// Site a has the leader and chunk server 1, and site b has the servers with the id 2.
fn healthy() -> Snapshot {
    let mds = |id| MdsReport {
        id: MdsId(id),
        addr: format!("10.0.0.{id}:2511"),
        alive: true,
        voter: true,
        leader: id == 1,
        leaving: false,
        vitals: Default::default(),
    };
    let cs = |id| CsReport {
        id: CsId(id),
        addr: format!("10.0.0.{id}:2601"),
        host: format!("h{id}"),
        alive: true,
        free: 1 << 30,
        capacity: 1 << 30,
        ..CsReport::default()
    };
    let site = |id| SiteReport {
        name: location(id).room().into(),
        cs: vec![CsId(id)],
        mds: vec![MdsId(id)],
        ..SiteReport::default()
    };
    let (mds, cs) = ([1, 2, 3].map(mds).into(), [1, 2].map(cs).into());
    Snapshot {
        report: Box::new(ClusterReport { current: true, norm: 2, min: 1, mds, cs, ..ClusterReport::default() }),
        risks: Some(Risks { counted: Some(0), ..Risks::default() }),
        sites: SitesReport {
            is_enabled: true,
            sites: [1, 2].map(site).into(),
            witnesses: vec![MdsId(3)],
            counted: Some(0),
            ..SitesReport::default()
        },
        failover: Some(FailoverReport {
            leader: Some(MdsId(1)),
            locations: [1, 2, 3].map(|id| (MdsId(id), location(id))).into(),
            is_complete: true,
            ..FailoverReport::default()
        }),
        ..Snapshot::default()
    }
}

fn failover(snapshot: &mut Snapshot) -> &mut FailoverReport {
    snapshot.failover.as_mut().unwrap()
}

/// Returns the warnings that are causes, and that the healthy cluster does not have.
fn causes(snapshot: &Snapshot) -> Vec<String> {
    let all = |snapshot| crate::status::evaluate("c", snapshot).warnings;
    let usual = healthy();
    let usual = Vec::from_iter(all(&usual).iter().map(|warning| warning.code));
    let is_new = |warning: &Warning| warning.cause.is_none() && !usual.contains(&warning.code);
    all(snapshot).into_iter().filter(is_new).map(|warning| warning.to_string()).collect()
}

#[track_caller]
fn assert_only_cause(snapshot: &Snapshot, start: &str) {
    let found = causes(snapshot);
    assert!(found.len() == 1 && found[0].starts_with(start), "{found:#?}");
}

#[test]
fn a_failover_without_its_paths_is_not_promised() {
    let mut s = healthy();
    let (cs, mds) = (vec![CsId(1)], vec![MdsId(1)]);
    s.sites.sites[0].metadata = Some(Effect::BlocksWrites);
    s.risks.as_mut().unwrap().points = vec![FailurePoint {
        host: "h1".into(),
        cs: cs.clone(),
        mds: mds.clone(),
        metadata: Some(Effect::BlocksWrites),
        ..FailurePoint::default()
    }];
    failover(&mut s).risks = vec![PathRisk { cs, mds, obstacle: Obstacle::VotersCutOff }];
    failover(&mut s).links_down.extend(Link::between(&location(2), &location(3)));
    assert_only_cause(&s, "[site-link-down] the link between site b and the witness is down");
    let expected = "a is up; its loss is NOT survived: the other metadata servers cannot reach each other";
    assert_eq!(Sites::of(&s).lines(), [expected, "b is up; its loss is survived"]);

    failover(&mut s).links_down.clear();
    failover(&mut s).broken = vec![Path::new(NodeId::Mds(MdsId(3)), MdsId(2))];
    assert_only_cause(
        &s,
        "[path-down] running servers cannot reach each other: no path works between metadata server 3",
    );
}

#[test]
fn unchecked_paths_leave_the_loss_of_the_leader_unassessed() {
    let mut s = healthy();
    failover(&mut s).is_complete = false;
    let lines = Sites::of(&s).lines();
    assert!(lines[0].contains("not assessed") && lines[1].ends_with("is survived"), "{lines:?}");
    assert!(crate::risks::summary(&s, s.risks.as_ref().unwrap()).contains("have not been checked"));
}

#[test]
fn a_link_that_is_down_explains_the_silence_of_a_site() {
    let mut s = healthy();
    (s.report.cs[1].alive, s.report.mds[1].alive) = (false, false);
    let b = &mut s.sites.sites[1];
    (b.is_lost, b.is_down, b.behind_since) = (true, true, Some(0));
    assert_only_cause(&s, "[site-down] site b is down");
    failover(&mut s).links_down.extend(Link::between(&location(1), &location(2)));
    let finding = "[site-link-down] the link between sites a and b is down, although servers run at both ends";
    assert_only_cause(&s, &format!("{finding}. Site a continues without site b"));
    assert!(Sites::of(&s).lines()[1].starts_with("b is cut off since"));

    // The witness leads, and reaches both sites.
    (s.report.cs[1].alive, s.report.mds[1].alive, s.sites.sites[1].is_lost) = (true, true, false);
    failover(&mut s).leader = Some(MdsId(3));
    assert_only_cause(&s, finding);
    assert!(Sites::of(&s).lines()[1].starts_with("b is cut off since"));
}

#[test]
fn a_preference_that_will_not_be_met_by_itself_is_a_warning() {
    let with = |state| {
        let mut s = healthy();
        failover(&mut s).preference = Some(Preference { site: "b".into(), state });
        s
    };
    for state in [PreferenceState::Leading, PreferenceState::Moving, PreferenceState::Behind] {
        assert_eq!(causes(&with(state)), [""; 0]);
    }
    for state in [PreferenceState::NoVoter, PreferenceState::HeldForNode] {
        assert_only_cause(&with(state), "[site-not-leading] site b is preferred, but");
    }
}
