//! DNS discovery against BIND: the manual's example zone, zone transfers with and without permission and TSIG key, and
//! failing servers.

use super::{Ground, KEY, PATIENCE, clusters, named_for, names_of, notes, same};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The example zone from the manual, with ASCII dashes and with indentation where the owner name is omitted.
pub const PRINTED: &str = "$TTL 1H
@ IN SOA ns rname.invalid. (1995032001 5H 10M 1D 3H)
  NS @
  A 192.168.100.1
s1 A 192.168.100.1
s2 A 192.168.100.2
s3 A 192.168.100.3
s4 A 192.168.100.4
; SERVICE SECTION
; MDS for cluster with name 'my-cluster' runs on s3.pstorage.test and listen on port 2510
_pstorage._tcp.my-cluster SRV 0 1 2510 s3
; MDS for cluster with name 'my-cluster' runs on s4.pstorage.test and listen on port 2510
_pstorage._tcp.my-cluster SRV 0 1 2510 s4
; MDS for cluster with name 'my-cluster' runs on s1.pstorage.test and listen on port 2510
_pstorage._tcp.my-cluster SRV 0 1 2510 s1
; records for 'my-second-clusters MDSes
_pstorage._tcp.my-second-cluster SRV 0 1 2510 s4
_pstorage._tcp.my-second-cluster SRV 0 1 2510 s2
; eof
";
const FIRST: [&str; 3] = ["192.168.100.1:2510", "192.168.100.3:2510", "192.168.100.4:2510"];
const SECOND: [&str; 2] = ["192.168.100.2:2510", "192.168.100.4:2510"];
/// The header that precedes the records of each test zone.
pub(super) const HEAD: &str = "$TTL 1H\n@ IN SOA ns rname.invalid. (1 5H 10M 1D 3H)\n  NS @\n  A 192.168.0.1\n";
const TEXTS: &str = "pstorage_clusters 300 IN TXT \"cluster1,cluster2\" \"cluster3,cluster4\"
pstorage_clusters 300 IN TXT \"cluster5\"
pstorage_clusters 300 IN TXT \"cluster5\" \"cluster6\"
";
/// The host that runs BIND and the host that queries it.
const SERVER: usize = 1;
const ASKER: usize = 2;
/// A host number that is not in use.
const NOBODY: usize = 77;

pub(super) fn play(fx: &mut Ground) -> Result<String> {
    let lists = format!("{HEAD}{TEXTS}");
    let one = format!("{HEAD}_pstorage._tcp.hidden SRV 0 1 2510 @\n");
    let mut many = String::from(HEAD);
    for n in 1..=24 {
        writeln!(
            many,
            "a-host-with-a-long-name-{n} A 192.168.200.{n}\n_pstorage._tcp.many SRV 0 1 2510 a-host-with-a-long-name-{n}"
        )?;
    }
    let alias = format!("{HEAD}other CNAME @\n_pstorage._tcp.alias SRV 0 1 2510 other\n");
    let open = "allow-transfer { any; };";
    let closed = "allow-transfer { none; };";
    let zones = [
        ("pstorage.test", PRINTED, open),
        ("lists.test", &lists, closed),
        ("closed.test", &one, closed),
        ("signed.test", &one, "allow-transfer { key pstorage; };"),
        ("many.test", &many, closed),
        ("alias.test", &alias, closed),
        ("broken.test", "this is no zone\n", closed),
    ];
    fx.hosts.named(SERVER, &zones, KEY)?;

    fx.hosts.searches(ASKER, "pstorage.test", &[SERVER])?;
    for (name, should) in [("my-cluster", &FIRST[..]), ("my-second-cluster", &SECOND)] {
        same(name, named_for(&fx.discover(ASKER, "dns", Some(name))?, name), should)?;
    }
    let queries = [
        ("_pstorage._tcp.my-cluster", &["s3", "s4", "s1"][..]),
        ("_pstorage._tcp.my-second-cluster.pstorage.test", &["s4", "s2"]),
    ];
    for (query, servers) in queries {
        let owner = if query.ends_with("test") { query.into() } else { format!("{query}.pstorage.test") };
        let should: Vec<String> =
            servers.iter().map(|s| format!("{owner} has SRV record 0 1 2510 {s}.pstorage.test.")).collect();
        let output = fx.hosts.host(ASKER).must(&["host", "-t", "SRV", query], PATIENCE)?;
        same(query, output.out.lines().collect(), &should.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    let all = fx.discover(ASKER, "dns", None)?;
    same("the transfer", names_of(&all), &["my-cluster", "my-second-cluster"])?;
    same("its addresses", named_for(&all, "my-cluster"), &FIRST)?;

    fx.hosts.searches(ASKER, "lists.test", &[SERVER])?;
    let all = fx.discover(ASKER, "dns", None)?;
    same("the TXT records", names_of(&all), &["cluster1", "cluster2", "cluster3", "cluster4", "cluster5", "cluster6"])?;
    notes(&all, &["AXFR `lists.test`", "REFUSED", "allow-transfer"])?;

    failures(fx)?;
    signed(fx)?;
    Ok("found both of the manual's clusters, 6 names in TXT records and 2 by zone transfer; 7 kinds of \
         failure reported; signed transfer works"
        .into())
}

fn failures(fx: &mut Ground) -> Result<()> {
    fx.hosts.searches(ASKER, "many.test", &[SERVER])?;
    let cut = fx.discover(ASKER, "dns", Some("many"))?;
    ensure!(
        named_for(&cut, "many").len() == 24,
        "expected 24 addresses from a response that needs TCP, got {:?}",
        named_for(&cut, "many")
    );
    notes(&fx.discover(ASKER, "dns", Some("none"))?, &["_pstorage._tcp.none.many.test", "NXDOMAIN"])?;
    fx.hosts.searches(ASKER, "alias.test", &[SERVER])?;
    notes(&fx.discover(ASKER, "dns", Some("alias"))?, &["other.alias.test", "CNAME"])?;
    fx.hosts.searches(ASKER, "broken.test", &[SERVER])?;
    notes(&fx.discover(ASKER, "dns", Some("x"))?, &["SERVFAIL", "log"])?;
    // Query a zone that the server does not have.
    fx.hosts.searches(ASKER, "elsewhere.test", &[SERVER])?;
    notes(&fx.discover(ASKER, "dns", Some("x"))?, &["REFUSED"])?;
    // An unreachable server is reported if it is the only one. Otherwise the next one is queried.
    fx.hosts.searches(ASKER, "pstorage.test", &[NOBODY])?;
    notes(&fx.discover(ASKER, "dns", Some("my-cluster"))?, &["DNS server 192.168.0.77"])?;
    fx.hosts.searches(ASKER, "pstorage.test", &[NOBODY, SERVER])?;
    same(
        "after an unreachable server",
        named_for(&fx.discover(ASKER, "dns", Some("my-cluster"))?, "my-cluster"),
        &FIRST,
    )
}

fn signed(fx: &mut Ground) -> Result<()> {
    let none = BTreeSet::new();
    for domain in ["closed.test", "signed.test"] {
        fx.hosts.searches(ASKER, domain, &[SERVER])?;
        let refused = fx.discover(ASKER, "dns", None)?;
        ensure!(names_of(&refused) == none, "{domain} revealed {:?} without transfer permission", clusters(&refused));
        notes(&refused, &["AXFR", "REFUSED"])?;
    }
    fx.write(ASKER, "/etc/pstorage/transfer.key", KEY)?;
    same("the signed transfer", names_of(&fx.discover(ASKER, "dns", None)?), &["hidden"])?;
    fx.write(ASKER, "/etc/pstorage/transfer.key", &KEY.replace("bm90", "bm91"))?;
    let wrong = fx.discover(ASKER, "dns", None)?;
    ensure!(names_of(&wrong) == none, "{:?} was found with a wrong key", clusters(&wrong));
    Ok(())
}
