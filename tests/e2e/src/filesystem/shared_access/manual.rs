//! The example from the manual, verbatim: create and mount a cluster, write with `date` on one host and read with `cat`
//! on another.

use super::{Fixture, HOSTS, TIMEOUT};
use anyhow::{Result, bail};
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts, Shell};

/// Runs the example on a new cluster of two hosts, then on one of three.
pub(super) fn run(fixture: &mut Fixture, _: &Arguments) -> Result<String> {
    let mut pairs = 0;
    for count in [2, HOSTS] {
        let dir = fixture.hosts.dir().with_file_name(format!("manual-{count}"));
        let mut hosts = Hosts::new(&dir, count, &HostOptions::default())?;
        let replicas = format!("{count}:{}", count - 1);
        let cluster = Cluster::create(&mut hosts, &fixture.product, "testcl", &replicas)?;
        (1..=count).try_for_each(|n| cluster.mount(&mut hosts, n, "").map(drop))?;
        let mut shells = (1..=count).map(|n| hosts.host(n).shell()).collect::<Result<Vec<Shell>>>()?;
        let test = cluster.point().join("test").display().to_string();
        for (one, other) in (0..count).flat_map(|i| (0..count).map(move |j| (i, j))).filter(|(i, j)| i != j) {
            shells[one].run_ok(&format!("date > {test}"), TIMEOUT)?;
            let read = shells[other].run_ok(&format!("cat {test}"), TIMEOUT)?.out;
            let written = shells[one].run_ok(&format!("cat {test}"), TIMEOUT)?.out;
            if read != written || !read.ends_with(b"\n") || read.len() < 20 {
                let [read, written] = [read, written].map(|b| String::from_utf8_lossy(&b).into_owned());
                bail!("with {count} hosts, host{} wrote {written:?} but host{} read {read:?}", one + 1, other + 1);
            }
            pairs += 1;
        }
        drop(shells);
        (1..=count).try_for_each(|n| cluster.unmount(&mut hosts, n))?;
        cluster.stop(&mut hosts)?;
    }
    Ok(format!("`date >` on one host, `cat` on another: {pairs} host pairs in clusters of 2 and {HOSTS} hosts"))
}
