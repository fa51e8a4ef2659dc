//! Injects each failure that `status` calls survivable, and checks that I/O continues and that nothing is lost.

use super::{Moment, truth};
use crate::cluster::space::fixture::{Departure, Fixture};
use crate::cluster::space::topology::{Disk, Service};
use overview::risks::is_survived;
use overview::sites::Sites;
use std::collections::BTreeSet;
use types::{CsId, MdsId};

/// What fails, and never returns.
#[derive(Clone, Copy, Debug)]
pub enum Failure {
    Disk(CsId),
    Host(u32),
    /// The host of this metadata server, which has no disks.
    MetadataHost(MdsId),
    Site(u32),
}

impl Failure {
    pub fn kind(self) -> &'static str {
        match self {
            Failure::Disk(_) => "disks",
            Failure::Host(_) | Failure::MetadataHost(_) => "hosts",
            Failure::Site(_) => "sites",
        }
    }
}

/// Leaves out what is down already, and the only disk of a host.
pub fn called_survivable(Moment { run, snapshot, .. }: &Moment) -> Vec<Failure> {
    let mut all = Vec::new();
    let disks = Vec::from_iter(run.fixture.topology.disks.iter().filter(|disk| disk.service != Service::Removed));
    for host in BTreeSet::from_iter(disks.iter().filter(|disk| disk.is_running).map(|disk| disk.host)) {
        let servers = Vec::from_iter(disks.iter().filter(|disk| disk.host == host).map(|disk| disk.cs));
        all.extend(is_survived(snapshot, &servers, &[]).then_some(Failure::Host(host)));
        let survived = servers.iter().filter(|cs| servers.len() > 1 && is_survived(snapshot, &[**cs], &[]));
        all.extend(survived.copied().map(Failure::Disk));
    }
    let survived = snapshot.report.mds.iter().filter(|mds| mds.alive && is_survived(snapshot, &[], &[mds.id]));
    all.extend(survived.map(|mds| Failure::MetadataHost(mds.id)));
    for site in snapshot.sites.sites.iter().filter(|site| !site.is_lost && Sites::of(snapshot).is_survived(site)) {
        all.push(Failure::Site(truth::index_of(&site.name)));
    }
    all
}

fn inject(fixture: &mut Fixture, failure: Failure) {
    match failure {
        Failure::Disk(cs) => truth::destroy_disk(fixture, cs),
        Failure::Host(host) => fixture.leave(host, Departure::PowerLoss),
        Failure::MetadataHost(mds) => fixture.power_off_metadata_server(mds.0 - 1),
        Failure::Site(site) => {
            let is_inside = |disk: &&Disk| disk.site == site;
            for host in BTreeSet::from_iter(fixture.topology.disks.iter().filter(is_inside).map(|disk| disk.host)) {
                fixture.leave(host, Departure::PowerLoss);
            }
            fixture.power_off_metadata_server(site);
        }
    }
}

pub fn check(moment: &mut Moment, failure: Failure) -> Result<(), String> {
    let verdict = moment.verdict();
    let fixture = moment.fixture();
    fixture.world.note(|| format!("EVENT the failure of {failure:?}"));
    inject(fixture, failure);
    // The first pass meets the failure, and the second one meets the result of the repairs.
    let result =
        truth::use_all_chunks(fixture).and_then(|()| fixture.settle()).and_then(|()| truth::use_all_chunks(fixture));
    result.map_err(|why| {
        format!(
            "survival: `status` called the failure of {failure:?} survivable, but: {why}\navailable: {}\n{}",
            verdict.available,
            verdict.lines().join("\n")
        )
    })
}
