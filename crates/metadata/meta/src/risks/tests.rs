//! Tests the assessment on small topologies, and compares its predictions with the placement.

use super::*;
use placement::{Rule, Tiers};
use types::{CsId, Layout, MdsId};
use wire::risks::{Cause, Effect};

/// Builds chunk servers from words such as `a/sda+ssd@1`, with host, disks and tier, and metadata servers from their hosts.
fn topology(cs: &str, mds: &str) -> Topology {
    let hardware = |word: &str| {
        let (host, disks) = word.split_once('/').unwrap_or((word, ""));
        Hardware {
            host: host.into(),
            host_id: String::new(),
            disks: disks.split_terminator('+').map(Into::into).collect(),
        }
    };
    let cs = cs.split(' ').zip(0..).map(|(word, id)| {
        let (word, tier) = word.split_once('@').unwrap_or((word, "0"));
        let (hardware, tier, address) = (hardware(word), tier.parse().unwrap(), format!("10.0.1.{id}:1"));
        ChunkServer { id: CsId(id), address, hardware, tier, is_running: true, is_eligible: true, is_counted: true }
    });
    let mds = mds.split(' ').zip(1..).map(|(word, id)| {
        let (hardware, address) = (Some(hardware(word)), format!("10.0.0.{id}:1"));
        MetadataServer { id: MdsId(id), address, hardware, is_voter: true, is_running: true }
    });
    Topology::new(cs.collect(), mds.collect())
}

fn layout(norm: u8, min: u8) -> Layout {
    Layout { norm, min, ..Layout::default() }
}

fn causes(topology: &Topology, layout: Layout, is_strict: bool) -> Vec<(String, Effect, Cause)> {
    let describe =
        |p: FailurePoint| Some((p.host + &p.disk.unwrap_or_default(), p.new_chunks?.effect, p.new_chunks?.cause));
    assess(topology, None, &[(layout, Rule::of(&layout, is_strict))]).into_iter().filter_map(describe).collect()
}

#[test]
fn each_cause_is_found_where_it_applies() {
    let of = |cs, layout| causes(&topology(cs, "x y z"), layout, false);
    let blocks = |name: &str, cause| (name.to_owned(), Effect::BlocksWrites, cause);
    assert_eq!(of("a a b c", layout(3, 2)), []);
    assert_eq!(of("a a b", layout(3, 2)), [blocks("a", Cause::TooFewHosts)]);
    assert_eq!(of("a a b b", layout(3, 2)), [blocks("a", Cause::TooFewHosts), blocks("b", Cause::TooFewHosts)]);
    assert_eq!(of("a a b", layout(2, 1)), []);
    assert_eq!(of("a a b c", Layout { domain: 0, ..layout(3, 2) }), [blocks("a", Cause::DiskDomain)]);
    assert_eq!(of("a/1+ssd a/2+ssd a/3", layout(3, 2))[1], blocks("assd", Cause::SharedDisk));
    assert_eq!(of("a b c", layout(2, 2))[0], blocks("a", Cause::NoSpareReplica));
    assert_eq!(of("a b c", layout(1, 1))[0], ("a".into(), Effect::LosesData, Cause::OneReplica));

    let (tiers, fast) = (topology("a@1 a@1 b@1 c", "x y z"), Layout { tier: 1, ..layout(3, 2) });
    assert_eq!(
        (causes(&tiers, fast, false), causes(&tiers, fast, true)),
        (vec![], vec![blocks("a", Cause::TooFewHosts)])
    );
    let mut degraded = topology("a b c", "x y z");
    degraded.cs[2].is_eligible = false;
    assert_eq!(causes(&degraded, layout(3, 2), false)[0], blocks("a", Cause::UnavailableServers));
}

#[test]
fn strict_domains_keep_new_data_off_a_single_host() {
    let losses = |topology: &Topology, layout| {
        Vec::from_iter(causes(topology, layout, false).into_iter().filter(|found| found.1 == Effect::LosesData))
    };
    let mut one_left = topology("a a b c", "x y z");
    one_left.cs[2].is_eligible = false;
    one_left.cs[3].is_eligible = false;
    let loses = [("a".to_owned(), Effect::LosesData, Cause::UnavailableServers)];
    assert_eq!(losses(&one_left, layout(3, 2)), loses);
    one_left.has_strict_domains = true;
    assert_eq!(causes(&one_left, layout(3, 2), false), []);
    assert_eq!(losses(&one_left, layout(3, 1))[0], loses[0], "one host is the minimum");
    one_left.cs[2].is_counted = false;
    one_left.cs[3].is_counted = false;
    assert_eq!(losses(&one_left, layout(3, 2)), loses, "the cluster has no second host");
}

#[test]
fn with_strict_domains_new_data_needs_both_of_two_hosts() {
    let mut two_hosts = topology("a a b", "x y z");
    two_hosts.has_strict_domains = true;
    let names = Vec::from_iter(causes(&two_hosts, layout(3, 2), false).into_iter().map(|(name, ..)| name));
    assert_eq!(names, ["a", "b", "bcs2"]);
    assert_eq!(causes(&two_hosts, layout(3, 1), false), []);
}

#[test]
fn a_host_gets_no_second_replica_in_place_of_one_that_is_away() {
    let mut degraded = topology("a/1 a/2 b/1 b/2 c/1", "x y z");
    degraded.cs[4].is_eligible = false;
    let names = Vec::from_iter(causes(&degraded, layout(3, 2), false).into_iter().map(|(name, ..)| name));
    assert_eq!(names, ["a", "a1", "a2", "b", "b1", "b2"]);
}

#[test]
fn the_prediction_for_hosts_agrees_with_the_placement() {
    for cs in ["a", "a a b", "a a b b", "a a a b c", "a b c d", "a@1 a@1 b@1 c", "a@1 b@1 c@1 d d"] {
        let topology = topology(cs, "x y z");
        let server = |s: &ChunkServer| placement::Server { cs: s.id, capacity: 1 << 30, used: 0 };
        let tiers = Tiers::new(
            &topology.cs.iter().map(|s| (["", "", "", &*s.hardware.host], s.tier, server(s))).collect::<Vec<_>>(),
        );
        for ((norm, min), domain) in [(1, 1), (2, 1), (2, 2), (3, 2), (4, 2)].into_iter().flat_map(|r| [(r, 0), (r, 1)])
        {
            let layout = Layout { domain, tier: 1, ..layout(norm, min) };
            let placed: Vec<_> =
                (0..200).map(|seed| tiers.choose(norm.into(), Rule::of(&layout, false), &[], |_| true, seed)).collect();
            for host in topology.domains.iter().filter(|domain| domain.disk.is_none()) {
                let outside = |chunk: &Vec<CsId>| chunk.iter().filter(|cs| !host.cs.contains(cs)).count();
                let is_affected = placed.iter().any(|chunk| chunk.len() >= min.into() && outside(chunk) < min.into());
                let is_predicted = causes(&topology, layout, false).iter().any(|(name, ..)| *name == host.host);
                assert_eq!(is_predicted, is_affected, "host {} of `{cs}` with {layout:?}", host.host);
            }
        }
    }
}

#[test]
fn a_host_with_a_majority_of_the_metadata_servers_is_reported() {
    let of = |mds| {
        assess(&topology("a b c", mds), None, &[]).into_iter().map(|p| (p.host, p.disk, p.metadata)).collect::<Vec<_>>()
    };
    assert_eq!(of("a b c"), []);
    assert_eq!(of("a/1 a/2 c"), [("a".into(), None, Some(Effect::BlocksWrites))]);
    assert_eq!(of("a/1"), [None, Some("1".into())].map(|disk| ("a".into(), disk, Some(Effect::LosesData))));
}

#[test]
fn broken_paths_matter_only_for_the_loss_of_the_leader() {
    use wire::failover::{Obstacle, Path};
    let [mds, cs] = [|id| NodeId::Mds(MdsId(id)), |id| NodeId::Cs(CsId(id))];
    let of = |servers, witness: Option<u32>, broken: &[(NodeId, u32)]| {
        let mut topology = topology("a b c d", servers);
        topology.connectivity = Connectivity {
            leader: Some(MdsId(1)),
            witnesses: witness.into_iter().map(MdsId).collect(),
            broken: broken.iter().map(|(server, to)| Path::new(*server, MdsId(*to))).collect(),
        };
        let hosts = topology.domains.iter().filter(|domain| domain.disk.is_none());
        let affected = hosts.filter(|host| topology.effect_on_metadata(host).is_some());
        Vec::from_iter(affected.map(|host| (host.host.clone(), topology.obstacle_to_failover(host))))
    };
    let only_leader = |obstacle| [("a".to_owned(), Some(obstacle))];
    assert_eq!(of("a b c", None, &[(mds(3), 2)]), only_leader(Obstacle::VotersCutOff));
    assert_eq!(of("a b c", None, &[(cs(3), 2)]), only_leader(Obstacle::ChunkServersCutOff));
    assert_eq!(of("a b c", None, &[(cs(0), 2)]), [], "that chunk server fails with the leader");
    assert_eq!(of("a b c", Some(3), &[(cs(3), 3)]), [], "a witness does not stay the leader");
    assert_eq!(of("a b c d e", None, &[(mds(2), 3)]), []);
    // Server 2 reaches all others, but may have the shortest log.
    let star = [(mds(3), 4), (mds(3), 5), (mds(4), 5)];
    assert_eq!(of("a b c d e", None, &star), only_leader(Obstacle::VotersCutOff));
}
