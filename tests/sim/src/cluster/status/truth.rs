//! What the simulator knows by itself about the data and its replicas.

use crate::cluster::space::fixture::Fixture;
use crate::cluster::space::guest::Action;
use crate::cluster::space::topology::{Disk, Kind, Service, count_domains};
use types::CsId;

/// Returns the number in a name such as `host3` or `site1`.
pub fn index_of(name: &str) -> u32 {
    name.trim_start_matches(char::is_alphabetic).parse().expect("the simulator numbers its hosts and sites")
}

/// Ends a chunk server for good.
pub fn destroy_disk(fixture: &mut Fixture, cs: CsId) {
    for disk in fixture.topology.disks.iter_mut().filter(|disk| disk.cs == cs) {
        if disk.is_running {
            disk.is_running = false;
            disk.switched_at = fixture.world.now();
        }
        fixture.world.retire(disk.slot);
    }
}

/// Has the guest verify all its data, and overwrite a part of each chunk.
pub fn use_all_chunks(fixture: &mut Fixture) -> Result<(), String> {
    use_files(fixture, &Vec::from_iter(0..fixture.shape.files.len() as u32))
}

/// Like [`use_all_chunks`], for these files. The guest does nothing else from then on.
pub fn use_files(fixture: &mut Fixture, files: &[u32]) -> Result<(), String> {
    fixture.busy_files = 0;
    fixture.wait_for_guest()?;
    let refused = fixture.guest.refused;
    let chunks = files.iter().map(|file| fixture.guest.chunks_in(*file)).max().unwrap_or(0);
    for index in 0..chunks {
        for action in [Action::VerifyAll, Action::Overwrite] {
            for file in files {
                fixture.guest.begin_at(&mut fixture.world, *file, index, action);
            }
            fixture.wait_for_guest()?;
            if fixture.guest.refused > refused {
                return Err(format!("an overwrite in chunk index {index} fails with ENOSPC"));
            }
        }
    }
    Ok(())
}

/// Checks that each chunk has the replicas that its file asks for, in as many failure domains as the cluster has.
pub fn check_redundancy(fixture: &Fixture) -> Result<(), String> {
    let topology = &fixture.topology;
    let is_in_use = |disk: &&Disk| disk.is_running && disk.service == Service::Active;
    for chunk in fixture.views.chunks.values() {
        let Some(file) = fixture.inodes.iter().position(|ino| *ino == chunk.ino) else { continue };
        let norm = usize::from(fixture.shape.files[file].0);
        let members = Vec::from_iter(chunk.servers().map(|cs| topology.disk(cs)).filter(is_in_use));
        if members.len() < norm {
            return Err(format!("{chunk} has {} of {norm} replicas on disks in use", members.len()));
        }
        // Each site has its share of the replicas, and spreads only those over its hosts.
        let kinds = if topology.sites > 0 { &[Kind::Site] } else { topology.kinds() };
        for kind in kinds {
            let allowed = count_domains(*kind, topology.disks.iter().filter(is_in_use)).min(norm);
            let present = count_domains(*kind, members.iter().copied());
            if present < allowed {
                return Err(format!("{chunk} is in {present} of {allowed} domains of the kind {kind:?}"));
            }
        }
    }
    Ok(())
}
