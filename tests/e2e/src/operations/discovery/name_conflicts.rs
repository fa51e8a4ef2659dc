//! Clusters whose names are equal or differ only in case, in one DNS zone and on one link.

use super::zone::ZONE_HEADER;
use super::{Fixture, check_same, clusters, names_of, read_file, wait_for_leader};
use anyhow::{Context, Result, ensure};

/// Two hosts that each have a cluster named `twin`, and one with a cluster named `Twin`.
const TWINS: [usize; 2] = [1, 2];
const OTHER_HOST: usize = 3;
/// A host that belongs to no cluster yet.
const NEW: usize = 4;
const SIZES: [&str; 8] = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];

pub(super) fn run(fx: &mut Fixture) -> Result<String> {
    for host in TWINS {
        fx.create_cluster(host, "twin", &format!("192.168.0.{host}"))?;
    }
    fx.create_cluster(OTHER_HOST, "Twin", "192.168.0.3")?;
    let mut zone = format!("{ZONE_HEADER}pstorage_clusters TXT \"twin,Twin\"\n");
    for n in 1..=3 {
        // DNS is case-insensitive, so both are the same name.
        let name = if n == OTHER_HOST { "Twin" } else { "twin" };
        zone += &format!("mds{n} A 192.168.0.{n}\n_pstorage._tcp.{name} SRV 0 1 2510 mds{n}\n");
    }
    fx.hosts.start_bind(NEW, &[("twins.test", &zone, "")], "")?;
    for host in 1..=4 {
        fx.hosts.set_resolver(host, "twins.test", &[NEW])?;
    }
    let mut ids = vec![];
    for by in ["dns", "zeroconf"] {
        fx.clear_cluster_config(NEW)?;
        let all = fx.discover(NEW, by, None)?;
        check_same(by, names_of(&all), &["twin", "Twin"])?;
        ids = clusters(&all)
            .iter()
            .filter(|c| c["name"] == "twin")
            .filter_map(|c| c["id"].as_str())
            .map(str::to_owned)
            .collect();
        ensure!(
            ids.len() == 2 && ids[0] != ids[1] && all["ambiguous"][0] == "twin",
            "a new host using {by} should find two ambiguous clusters: {all}"
        );
        let leader = wait_for_leader(fx, NEW, by, "Twin")?;
        ensure!(leader == "192.168.0.3:2510", "using {by}, the leader of `Twin` is at the wrong address {leader}");
        let repo = fx.repo(NEW, "cs-none");
        let make: Vec<&str> = ["-c", "twin", "make-cs"].into_iter().chain(SIZES).chain(["-r", &repo]).collect();
        fx.expect_error(NEW, by, &make, &["2 clusters are named `twin`", &ids[0], &ids[1], "with -b ADDR"])?;
        // A host that created one of the clusters knows its id and must keep using it.
        for host in TWINS {
            let output = fx.call_ok(host, by, &["-c", "twin", "fs", "mkdir", &format!("/{by}")])?;
            ensure!(output.stdout.is_empty(), "{}", output.stdout);
        }
    }
    join(fx, &ids)?;
    Ok("two clusters with the same name and a third differing in case are distinguished by DNS and \
         multicast; a new host joins neither twin without -b"
        .into())
}

/// The new host picks one cluster with `-b` and must keep using it afterwards.
fn join(fx: &mut Fixture, ids: &[String]) -> Result<()> {
    let repo = fx.repo(NEW, "cs");
    let make = |b: &[&'static str], repo: &str| -> Vec<String> {
        let args = b.iter().copied().chain(["-c", "twin", "make-cs"]).chain(SIZES).chain(["-r"]);
        args.map(str::to_owned).chain([repo.to_owned()]).collect()
    };
    let call = |fx: &mut Fixture, args: Vec<String>| {
        fx.call_ok(NEW, "dns,zeroconf", &args.iter().map(String::as_str).collect::<Vec<_>>())
    };
    call(fx, make(&["-b", "192.168.0.2"], &repo))?;
    let chosen = read_file(format!("{repo}/cs.json"))?;
    let second = fx.repo(NEW, "cs-second");
    call(fx, make(&[], &second))?;
    let id = ids.iter().find(|id| chosen.contains(id.as_str())).context("the chunk server joined neither twin")?;
    ensure!(
        read_file(format!("{second}/cs.json"))?.contains(id.as_str()),
        "without -b the host joined the other cluster"
    );
    // A chunk server that is pointed at the other cluster must be rejected.
    std::fs::write(format!("{repo}/cs.json"), chosen.replace("192.168.0.2:2510", "192.168.0.1:2510"))?;
    fx.expect_error(
        NEW,
        "list",
        &["csd", "-r", &repo],
        &["a different cluster that is also named `twin`", "not those of its cluster"],
    )?;
    std::fs::write(format!("{repo}/cs.json"), chosen)?;
    fx.start(NEW, "list", "cs", &[])
}
