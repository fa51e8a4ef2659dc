//! DNS: the printed zone in BIND, transfers with and without leave and key, and servers that fail.

use super::{Ground, KEY, PATIENCE, clusters, named_for, names_of, notes, same};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::fmt::Write;

/// As printed, with plain dashes, and blanks where an owner was left out.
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
/// In front of a zone's own records.
pub(super) const HEAD: &str = "$TTL 1H\n@ IN SOA ns rname.invalid. (1 5H 10M 1D 3H)\n  NS @\n  A 192.168.0.1\n";
const TEXTS: &str = "pstorage_clusters 300 IN TXT \"cluster1,cluster2\" \"cluster3,cluster4\"
pstorage_clusters 300 IN TXT \"cluster5\"
pstorage_clusters 300 IN TXT \"cluster5\" \"cluster6\"
";
/// Host with BIND, and a host that asks it.
const SERVER: usize = 1;
const ASKER: usize = 2;
/// A number without a host.
const NOBODY: usize = 77;

pub(super) fn play(g: &mut Ground) -> Result<String> {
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
    g.hosts.named(SERVER, &zones, KEY)?;

    g.hosts.searches(ASKER, "pstorage.test", &[SERVER])?;
    for (name, should) in [("my-cluster", &FIRST[..]), ("my-second-cluster", &SECOND)] {
        same(name, named_for(&g.discover(ASKER, "dns", Some(name))?, name), should)?;
    }
    let words = [
        ("_pstorage._tcp.my-cluster", &["s3", "s4", "s1"][..]),
        ("_pstorage._tcp.my-second-cluster.pstorage.test", &["s4", "s2"]),
    ];
    for (asked, servers) in words {
        let owner = if asked.ends_with("test") { asked.into() } else { format!("{asked}.pstorage.test") };
        let should: Vec<String> =
            servers.iter().map(|s| format!("{owner} has SRV record 0 1 2510 {s}.pstorage.test.")).collect();
        let said = g.hosts.host(ASKER).must(&["host", "-t", "SRV", asked], PATIENCE)?;
        same(asked, said.out.lines().collect(), &should.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    let all = g.discover(ASKER, "dns", None)?;
    same("the transfer", names_of(&all), &["my-cluster", "my-second-cluster"])?;
    same("its addresses", named_for(&all, "my-cluster"), &FIRST)?;

    g.hosts.searches(ASKER, "lists.test", &[SERVER])?;
    let all = g.discover(ASKER, "dns", None)?;
    same("the TXT records", names_of(&all), &["cluster1", "cluster2", "cluster3", "cluster4", "cluster5", "cluster6"])?;
    notes(&all, &["AXFR `lists.test`", "REFUSED", "allow-transfer"])?;

    failures(g)?;
    signed(g)?;
    Ok("both printed clusters, 6 names in TXT records, 2 by transfer; 7 kinds of failure told, a signed transfer"
        .into())
}

fn failures(g: &mut Ground) -> Result<()> {
    g.hosts.searches(ASKER, "many.test", &[SERVER])?;
    let cut = g.discover(ASKER, "dns", Some("many"))?;
    ensure!(named_for(&cut, "many").len() == 24, "an answer that needs TCP names {:?}", named_for(&cut, "many"));
    notes(&g.discover(ASKER, "dns", Some("none"))?, &["_pstorage._tcp.none.many.test", "NXDOMAIN"])?;
    g.hosts.searches(ASKER, "alias.test", &[SERVER])?;
    notes(&g.discover(ASKER, "dns", Some("alias"))?, &["other.alias.test", "CNAME"])?;
    g.hosts.searches(ASKER, "broken.test", &[SERVER])?;
    notes(&g.discover(ASKER, "dns", Some("x"))?, &["SERVFAIL", "log"])?;
    // A zone that it does not have.
    g.hosts.searches(ASKER, "elsewhere.test", &[SERVER])?;
    notes(&g.discover(ASKER, "dns", Some("x"))?, &["REFUSED"])?;
    // One that is not there: alone it is told of, and otherwise the next one is asked.
    g.hosts.searches(ASKER, "pstorage.test", &[NOBODY])?;
    notes(&g.discover(ASKER, "dns", Some("my-cluster"))?, &["DNS server 192.168.0.77"])?;
    g.hosts.searches(ASKER, "pstorage.test", &[NOBODY, SERVER])?;
    same("behind a silent server", named_for(&g.discover(ASKER, "dns", Some("my-cluster"))?, "my-cluster"), &FIRST)
}

fn signed(g: &mut Ground) -> Result<()> {
    let none = BTreeSet::new();
    for domain in ["closed.test", "signed.test"] {
        g.hosts.searches(ASKER, domain, &[SERVER])?;
        let refused = g.discover(ASKER, "dns", None)?;
        ensure!(names_of(&refused) == none, "without leave {domain} names {:?}", clusters(&refused));
        notes(&refused, &["AXFR", "REFUSED"])?;
    }
    g.write(ASKER, "/etc/pstorage/transfer.key", KEY)?;
    same("the signed transfer", names_of(&g.discover(ASKER, "dns", None)?), &["hidden"])?;
    g.write(ASKER, "/etc/pstorage/transfer.key", &KEY.replace("bm90", "bm91"))?;
    let wrong = g.discover(ASKER, "dns", None)?;
    ensure!(names_of(&wrong) == none, "with a wrong key {:?} was found", clusters(&wrong));
    Ok(())
}
