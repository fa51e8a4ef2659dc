//! Orders the fstab entries that depend on a cluster: after this host's servers, and before the guests and the HA manager.
//! With `nofail`, systemd itself orders nothing after a mount.

use super::mounts::FS_TYPE;
use host::mountinfo::unescape;
use session::observer::Observer;

pub const FSTAB: &str = "/etc/fstab";
/// The units that start and stop guests. Each is named, because systemd ignores an order that leads through a failed unit.
pub const GUEST_UNITS: &str = "libvirtd.service virtqemud.service libvirt-guests.service virt-guest-shutdown.target \
                               pve-guests.service pve-ha-lrm.service";
const SERVER_UNITS: &str = "pstorage-servers.target pstorage-mdsd.service pstorage-csd.service pstorage-host.service";

/// Returns the `pstorage-map@` unit that an option with this prefix names.
fn map_unit<'a>(options: &'a str, prefix: &str) -> Option<&'a str> {
    options.split(',').filter_map(|option| option.strip_prefix(prefix)).find(|unit| unit.starts_with("pstorage-map@"))
}

/// Returns the mount point and the drop-in of each entry that mounts a cluster or a mapped volume.
pub fn drop_ins(fstab: &str, observer: &dyn Observer) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for line in fstab.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let [_, point, kind, options, ..] = Vec::from_iter(line.split_whitespace())[..] else { continue };
        let (ordered, required) = (map_unit(options, "x-systemd.after="), map_unit(options, "x-systemd.requires="));
        if kind != FS_TYPE && ordered.or(required).is_none() {
            continue;
        }
        // A drop-in cannot remove a dependency.
        if let Some(unit) = required {
            observer.note(&format!(
                "{FSTAB}: `{point}` is unmounted whenever {unit} restarts; replace x-systemd.requires with x-systemd.after"
            ));
        }
        // Without `_netdev` the mount is ordered before the network, so it cannot wait for the servers.
        if !options.split(',').any(|option| option == "_netdev") {
            observer.note(&format!(
                "{FSTAB}: `{point}` needs the option _netdev, or it will be mounted before the network is up"
            ));
            continue;
        }
        let mut text = format!("[Unit]\nAfter={SERVER_UNITS}\nBefore={GUEST_UNITS} pstorage-ha.service\n");
        if kind == FS_TYPE {
            // That unit retries the entries that have failed.
            text += "Before=pstorage-mounts.service\n";
        }
        text.extend(ordered.map(|unit| format!("Wants={unit}\n")));
        all.push((String::from_utf8_lossy(&unescape(point.as_bytes())).into_owned(), text));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[derive(Default)]
    struct Notes(Mutex<Vec<String>>);

    impl Observer for Notes {
        fn note(&self, message: &str) {
            self.0.lock().unwrap().push(message.into());
        }
    }

    #[test]
    fn only_entries_that_wait_for_the_network_are_ordered() {
        let fstab = "# pstorage://a /no fuse.pstorage _netdev 0 0\nUUID=1 / ext4 defaults 0 1\n\
                     pstorage://a /mnt/a\\040b fuse.pstorage rw,nofail,_netdev 0 0\npstorage://b /b fuse.pstorage rw\n\
                     UUID=2 /new ext4 _netdev,x-systemd.after=pstorage-map@new.service\n\
                     UUID=3 /old ext4 _netdev,x-systemd.requires=pstorage-map@old.service\n\
                     server:/ /nfs nfs _netdev,x-systemd.after=other.service\n";
        let notes = Notes::default();
        let all = drop_ins(fstab, &notes);
        assert_eq!(Vec::from_iter(all.iter().map(|(point, _)| point)), ["/mnt/a b", "/new", "/old"]);
        assert!(all[1].1.contains("Wants=pstorage-map@new.service\n"), "{all:?}");
        let notes = notes.0.into_inner().unwrap();
        assert!(matches!(&notes[..], [b, old] if b.contains("`/b` needs") && old.contains("`/old` is")), "{notes:?}");
    }
}
