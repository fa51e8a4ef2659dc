//! Verifying writers on volumes, whose snapshots are sent to copies, cloned, encoded and deleted. The volumes are also
//! backed up and mirrored.

use super::copies;
use super::initiator::{INITIATOR, Initiator, Route, TARGET};
use super::layout::{ENCODING, HOSTS, ISCSI_HOSTS, NBD_HOSTS};
use super::site::Site;
use super::workload::{Shared, Workload};
use anyhow::{Result, bail};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use testkit::hosts::address;
use testkit::snapshots::{Expected, Writer};

const SIZE: usize = 12 << 20;
const WRITE_PAUSE: Duration = Duration::from_millis(250);
const KEPT_SNAPSHOTS: usize = 2;
const PROBE: &str = "snapshots";

/// The snapshots of the first volume use csnap.
const VOLUMES: [(&str, Route); 3] =
    [("csnap", Route::Nbd(NBD_HOSTS[0])), ("native", Route::Nbd(NBD_HOSTS[1])), ("lun", Route::Iscsi(ISCSI_HOSTS))];

struct Volume {
    name: &'static str,
    /// `None` once it has been stopped.
    writer: Option<Writer>,
    /// The volume and its copy both have them. The oldest comes first.
    snapshots: VecDeque<(String, Expected)>,
}

pub struct Volumes {
    site: Arc<Site>,
    shared: Shared,
    volumes: Vec<Volume>,
    rounds: usize,
}

impl Volumes {
    pub fn start(site: &Arc<Site>, shared: &Shared, seed: u64) -> Result<Volumes> {
        VOLUMES
            .iter()
            .try_for_each(|(name, _)| site.sh(1, &format!("pstorage volume create {name} --size {SIZE}")).map(drop))?;
        let portals =
            ISCSI_HOSTS.map(|n| format!("pstorage iscsi portal-add -t soak --node host{n} -a {}", address(n)));
        let target = format!(
            "pstorage iscsi create -n soak --iqn {TARGET}; pstorage iscsi lun-add -t soak -l 0 --volume lun
            pstorage iscsi acl-add -t soak -i {INITIATOR}; {}; pstorage iscsi start -t soak",
            portals.join("; ")
        );
        site.sh(1, &target)?;
        let start = |(index, (name, route)): (u64, (&'static str, Route))| {
            let initiator = Initiator::new(site.clone(), name, route, shared.is_synchronous.clone());
            let writer = Writer::with_client(initiator, SIZE, WRITE_PAUSE, seed.wrapping_mul(4) + index);
            Volume { name, writer: Some(writer), snapshots: VecDeque::new() }
        };
        site.monitor.add_probe(PROBE, false);
        Ok(Volumes {
            site: site.clone(),
            shared: shared.clone(),
            volumes: (0..).zip(VOLUMES).map(start).collect(),
            rounds: 0,
        })
    }
}

/// Repeats a script on any host until it succeeds.
pub fn run(site: &Site, script: &str) -> Result<()> {
    site.retry(PROBE, || {
        let host = site.pick(HOSTS);
        site.monitor.attempt(PROBE, Some(host), || site.sh(host, script).map(drop))
    })
}

fn verify(site: &Site, export: &str, expected: &mut Expected) -> Result<()> {
    run(site, &format!("rm -f export.img; pstorage volume export -q {export} export.img"))?;
    expected.verify_image(&std::fs::read(site.dir.join("export.img"))?, export)
}

impl Volume {
    /// Takes a snapshot, sends it to the copy, and deletes the oldest. A script that has failed may have had its effect.
    fn send_snapshot(&mut self, site: &Site, snapshot: String) -> Result<()> {
        let (name, Some(writer)) = (self.name, &self.writer) else { bail!("the writer has stopped") };
        let engine = if name == VOLUMES[0].0 { "--engine csnap" } else { "" };
        let take = format!("has_snapshot {name}@{snapshot} || pstorage volume snapshot {engine} {name}@{snapshot}");
        let mut expected = writer.around(|| run(site, &take))?;
        let from = self.snapshots.back().map(|(base, _)| format!("--from {name}@{base}")).unwrap_or_default();
        let send = format!("pstorage volume send -q {from} {name}@{snapshot} | pstorage volume receive {name}-copy");
        run(site, &format!("has_snapshot {name}-copy@{snapshot} || {send}"))?;
        verify(site, &format!("{name}-copy@{snapshot}"), &mut expected)?;
        self.snapshots.push_back((snapshot, expected));
        if self.snapshots.len() > KEPT_SNAPSHOTS
            && let Some((oldest, mut expected)) = self.snapshots.pop_front()
        {
            verify(site, &format!("{name}@{oldest}"), &mut expected)?;
            for old in [format!("{name}@{oldest}"), format!("{name}-copy@{oldest}")] {
                run(site, &format!("pstorage volume delete {old} || is_gone {old}"))?;
            }
        }
        Ok(())
    }

    /// Encodes the volume under its writer, and reads a clone of the oldest snapshot.
    fn encode_and_clone(&mut self, site: &Site) -> Result<()> {
        let (name, Some((snapshot, expected))) = (self.name, self.snapshots.front_mut()) else { return Ok(()) };
        run(
            site,
            &format!(
                "for own in {name} {name}-copy; do pstorage volume set $own --encoding {ENCODING} --encode-after 30s --yes; done"
            ),
        )?;
        run(site, &format!("pstorage encode -q --volume {name} --now"))?;
        run(site, &format!("pstorage volume info clone || pstorage volume clone {name}@{snapshot} clone"))?;
        run(site, "pstorage volume delete clone || is_gone clone")?;
        // A deleted volume gives way once one of its disks is nearly full.
        let replace = format!("was_purged_for_space clone && pstorage volume clone {name}@{snapshot} clone");
        run(site, &format!("pstorage volume info clone || pstorage volume undelete clone || {{ {replace}; }}"))?;
        verify(site, "clone", expected)?;
        run(site, "pstorage volume delete clone --purge || is_gone clone")
    }
}

impl Workload for Volumes {
    const PAUSE: Duration = Duration::from_secs(10);

    fn step(&mut self) -> Result<()> {
        for volume in &mut self.volumes {
            if let Some(writer) = volume.writer.take_if(|writer| writer.has_failed()) {
                writer.finish().map_err(|error| error.context(format!("the writer of `{}`", volume.name)))?;
            }
        }
        self.rounds += 1;
        let has_copies = self.shared.has_copies.load(SeqCst);
        let volume = &mut self.volumes[self.rounds % VOLUMES.len()];
        volume.send_snapshot(&self.site, format!("s{}", self.rounds))?;
        if volume.name == VOLUMES[0].0 {
            return Ok(());
        }
        match &volume.writer {
            _ if self.rounds.is_multiple_of(2) => volume.encode_and_clone(&self.site),
            Some(writer) if has_copies => copies::verify(&self.site, volume.name, writer),
            _ => Ok(()),
        }
    }

    fn finish(mut self) -> Result<()> {
        let site = &self.site;
        for Volume { name, writer, snapshots } in &mut self.volumes {
            let Some(writer) = writer.take() else { bail!("the writer has stopped") };
            if *name != VOLUMES[0].0 {
                copies::verify(site, name, &writer)?;
            }
            verify(site, name, &mut writer.finish()?.1)?;
            for (snapshot, expected) in snapshots {
                verify(site, &format!("{name}@{snapshot}"), expected)?;
                verify(site, &format!("{name}-copy@{snapshot}"), expected)?;
            }
        }
        run(site, "pstorage csnap check csnap --data")
    }
}
