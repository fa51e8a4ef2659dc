//! Clusters that share a name, or differ in case only, in one zone and on one link.

use super::zone::HEAD;
use super::{Ground, clusters, led, names_of, same, text};
use anyhow::{Context, Result, ensure};

/// Hosts with a cluster `twin` each, and one with `Twin`.
const TWINS: [usize; 2] = [1, 2];
const OTHER: usize = 3;
/// A host that is new.
const NEW: usize = 4;
const SIZES: [&str; 8] = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];

pub(super) fn play(g: &mut Ground) -> Result<String> {
    for host in TWINS {
        g.found(host, "twin", &format!("192.168.0.{host}"))?;
    }
    g.found(OTHER, "Twin", "192.168.0.3")?;
    let mut zone = format!("{HEAD}pstorage_clusters TXT \"twin,Twin\"\n");
    for n in 1..=3 {
        // To DNS this is one name.
        let name = if n == OTHER { "Twin" } else { "twin" };
        zone += &format!("mds{n} A 192.168.0.{n}\n_pstorage._tcp.{name} SRV 0 1 2510 mds{n}\n");
    }
    g.hosts.named(NEW, &[("twins.test", &zone, "")], "")?;
    for host in 1..=4 {
        g.hosts.searches(host, "twins.test", &[NEW])?;
    }
    let mut ids = vec![];
    for by in ["dns", "zeroconf"] {
        g.forget(NEW)?;
        let all = g.discover(NEW, by, None)?;
        same(by, names_of(&all), &["twin", "Twin"])?;
        ids = clusters(&all)
            .iter()
            .filter(|c| c["name"] == "twin")
            .filter_map(|c| c["id"].as_str())
            .map(str::to_owned)
            .collect();
        ensure!(
            ids.len() == 2 && ids[0] != ids[1] && all["ambiguous"][0] == "twin",
            "by {by} a new host is told of {all}"
        );
        let leader = led(g, NEW, by, "Twin")?;
        ensure!(leader == "192.168.0.3:2510", "by {by} `Twin` is led from {leader}");
        let repo = g.repo(NEW, "cs-none");
        let make: Vec<&str> = ["-c", "twin", "make-cs"].into_iter().chain(SIZES).chain(["-r", &repo]).collect();
        g.refuses(NEW, by, &make, &["2 clusters are called `twin`", &ids[0], &ids[1], "with -b ADDR"])?;
        // Those that founded one know it, and stay with it.
        for host in TWINS {
            let said = g.says(host, by, &["-c", "twin", "fs", "mkdir", &format!("/{by}")])?;
            ensure!(said.out.is_empty(), "{}", said.out);
        }
    }
    join(g, &ids)?;
    Ok("two clusters of one name and a third in other letters kept apart by DNS and by multicast; a new host joins neither without -b".into())
}

/// The new host chooses, and stays.
fn join(g: &mut Ground, ids: &[String]) -> Result<()> {
    let repo = g.repo(NEW, "cs");
    let make = |b: &[&'static str], repo: &str| -> Vec<String> {
        let words = b.iter().copied().chain(["-c", "twin", "make-cs"]).chain(SIZES).chain(["-r"]);
        words.map(str::to_owned).chain([repo.to_owned()]).collect()
    };
    let call = |g: &mut Ground, words: Vec<String>| {
        g.says(NEW, "dns,zeroconf", &words.iter().map(String::as_str).collect::<Vec<_>>())
    };
    call(g, make(&["-b", "192.168.0.2"], &repo))?;
    let chosen = text(format!("{repo}/cs.json"))?;
    let second = g.repo(NEW, "cs-second");
    call(g, make(&[], &second))?;
    let id = ids.iter().find(|id| chosen.contains(id.as_str())).context("a third cluster")?;
    ensure!(text(format!("{second}/cs.json"))?.contains(id.as_str()), "without -b the host went to the other cluster");
    // A chunk server that is led to the other cluster is refused.
    std::fs::write(format!("{repo}/cs.json"), chosen.replace("192.168.0.2:2510", "192.168.0.1:2510"))?;
    g.refuses(NEW, "list", &["csd", "-r", &repo], &["another id", "not its cluster"])?;
    std::fs::write(format!("{repo}/cs.json"), chosen)?;
    g.start(NEW, "list", "cs", &[])
}
