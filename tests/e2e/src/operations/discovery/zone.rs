//! DNS discovery against BIND: the manual's example zone, zone transfers with and without permission and TSIG key, and
//! failing servers.

use super::{Fixture, KEY, TIMEOUT, addresses_of, check_note, check_same, clusters, names_of};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The example zone from the manual, with ASCII dashes and with indentation where the owner name is omitted.
pub const MANUAL_ZONE: &str = "$TTL 1H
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
pub(super) const ZONE_HEADER: &str = "$TTL 1H\n@ IN SOA ns rname.invalid. (1 5H 10M 1D 3H)\n  NS @\n  A 192.168.0.1\n";
const TXT_RECORDS: &str = "pstorage_clusters 300 IN TXT \"cluster1,cluster2\" \"cluster3,cluster4\"
pstorage_clusters 300 IN TXT \"cluster5\"
pstorage_clusters 300 IN TXT \"cluster5\" \"cluster6\"
";
/// The host that runs BIND and the host that queries it.
const SERVER: usize = 1;
const CLIENT: usize = 2;
/// A host number that is not in use.
const UNUSED_HOST: usize = 77;

pub(super) fn run(fx: &mut Fixture) -> Result<String> {
    let lists = format!("{ZONE_HEADER}{TXT_RECORDS}");
    let one = format!("{ZONE_HEADER}_pstorage._tcp.hidden SRV 0 1 2510 @\n");
    let mut many = String::from(ZONE_HEADER);
    for n in 1..=24 {
        writeln!(
            many,
            "a-host-with-a-long-name-{n} A 192.168.200.{n}\n_pstorage._tcp.many SRV 0 1 2510 a-host-with-a-long-name-{n}"
        )?;
    }
    let alias = format!("{ZONE_HEADER}other CNAME @\n_pstorage._tcp.alias SRV 0 1 2510 other\n");
    let open = "allow-transfer { any; };";
    let closed = "allow-transfer { none; };";
    let zones = [
        ("pstorage.test", MANUAL_ZONE, open),
        ("lists.test", &lists, closed),
        ("closed.test", &one, closed),
        ("signed.test", &one, "allow-transfer { key pstorage; };"),
        ("many.test", &many, closed),
        ("alias.test", &alias, closed),
        ("broken.test", "this is no zone\n", closed),
    ];
    fx.hosts.start_bind(SERVER, &zones, KEY)?;

    fx.hosts.set_resolver(CLIENT, "pstorage.test", &[SERVER])?;
    for (name, should) in [("my-cluster", &FIRST[..]), ("my-second-cluster", &SECOND)] {
        check_same(name, addresses_of(&fx.discover(CLIENT, "dns", Some(name))?, name), should)?;
    }
    let queries = [
        ("_pstorage._tcp.my-cluster", &["s3", "s4", "s1"][..]),
        ("_pstorage._tcp.my-second-cluster.pstorage.test", &["s4", "s2"]),
    ];
    for (query, servers) in queries {
        let owner = if query.ends_with("test") { query.into() } else { format!("{query}.pstorage.test") };
        let should: Vec<String> =
            servers.iter().map(|s| format!("{owner} has SRV record 0 1 2510 {s}.pstorage.test.")).collect();
        let output = fx.hosts.host(CLIENT).run_ok(&["host", "-t", "SRV", query], TIMEOUT)?;
        check_same(query, output.stdout.lines().collect(), &should.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    let all = fx.discover(CLIENT, "dns", None)?;
    check_same("the transfer", names_of(&all), &["my-cluster", "my-second-cluster"])?;
    check_same("its addresses", addresses_of(&all, "my-cluster"), &FIRST)?;

    fx.hosts.set_resolver(CLIENT, "lists.test", &[SERVER])?;
    let all = fx.discover(CLIENT, "dns", None)?;
    check_same(
        "the TXT records",
        names_of(&all),
        &["cluster1", "cluster2", "cluster3", "cluster4", "cluster5", "cluster6"],
    )?;
    check_note(&all, &["AXFR `lists.test`", "REFUSED", "allow-transfer"])?;

    test_failures(fx)?;
    test_signed_transfer(fx)?;
    Ok("found both of the manual's clusters, 6 names in TXT records and 2 by zone transfer; 7 kinds of \
         failure reported; signed transfer works"
        .into())
}

fn test_failures(fx: &mut Fixture) -> Result<()> {
    fx.hosts.set_resolver(CLIENT, "many.test", &[SERVER])?;
    let cut = fx.discover(CLIENT, "dns", Some("many"))?;
    ensure!(
        addresses_of(&cut, "many").len() == 24,
        "expected 24 addresses from a response that needs TCP, got {:?}",
        addresses_of(&cut, "many")
    );
    check_note(&fx.discover(CLIENT, "dns", Some("none"))?, &["_pstorage._tcp.none.many.test", "NXDOMAIN"])?;
    fx.hosts.set_resolver(CLIENT, "alias.test", &[SERVER])?;
    check_note(&fx.discover(CLIENT, "dns", Some("alias"))?, &["other.alias.test", "CNAME"])?;
    fx.hosts.set_resolver(CLIENT, "broken.test", &[SERVER])?;
    check_note(&fx.discover(CLIENT, "dns", Some("x"))?, &["SERVFAIL", "log"])?;
    // Query a zone that the server does not have.
    fx.hosts.set_resolver(CLIENT, "elsewhere.test", &[SERVER])?;
    check_note(&fx.discover(CLIENT, "dns", Some("x"))?, &["REFUSED"])?;
    // An unreachable server is reported if it is the only one. Otherwise the next one is queried.
    fx.hosts.set_resolver(CLIENT, "pstorage.test", &[UNUSED_HOST])?;
    check_note(&fx.discover(CLIENT, "dns", Some("my-cluster"))?, &["DNS server 192.168.0.77"])?;
    fx.hosts.set_resolver(CLIENT, "pstorage.test", &[UNUSED_HOST, SERVER])?;
    check_same(
        "after an unreachable server",
        addresses_of(&fx.discover(CLIENT, "dns", Some("my-cluster"))?, "my-cluster"),
        &FIRST,
    )
}

fn test_signed_transfer(fx: &mut Fixture) -> Result<()> {
    let none = BTreeSet::new();
    for domain in ["closed.test", "signed.test"] {
        fx.hosts.set_resolver(CLIENT, domain, &[SERVER])?;
        let refused = fx.discover(CLIENT, "dns", None)?;
        ensure!(names_of(&refused) == none, "{domain} revealed {:?} without transfer permission", clusters(&refused));
        check_note(&refused, &["AXFR", "REFUSED"])?;
    }
    fx.write(CLIENT, "/etc/pstorage/transfer.key", KEY)?;
    check_same("the signed transfer", names_of(&fx.discover(CLIENT, "dns", None)?), &["hidden"])?;
    fx.write(CLIENT, "/etc/pstorage/transfer.key", &KEY.replace("bm90", "bm91"))?;
    let wrong = fx.discover(CLIENT, "dns", None)?;
    ensure!(names_of(&wrong) == none, "{:?} was found with a wrong key", clusters(&wrong));
    Ok(())
}
