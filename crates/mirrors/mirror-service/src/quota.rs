//! Limits the sum of the sizes of the copies that a peer has in this cluster.
//!
//! The former copies count too. A peer could otherwise fill the cluster by adding and removing volumes.

use crate::copies;
use crate::members::Tag;
use crate::peers::Peer;
use crate::store::Listing;
use anyhow::Result;
use mirror::{Mirror, Role};
use session::ensure_as;
use session::leader::Leader;
use session::link::Link;
use session::records::Record;
use terminal::units;
use volume_admin::snapshots::mirrored;

/// `mirrors` are those of the peer.
fn is_charged(peer: &Peer, mirrors: &[Mirror], name: &str, tag: Option<&Tag>) -> bool {
    if let Some(tag) = tag {
        return mirrors.iter().any(|mirror| mirror.id == tag.mirror && mirror.role == Role::Copy);
    }
    let Some(stem) = copies::stem_of_spare_name(name) else { return false };
    let has_member = |mirror: &Mirror| mirror.all_members().any(|member| mirror.name_of(member) == stem);
    mirror::is_in_scope(&peer.volumes, stem) || mirrors.iter().any(has_member)
}

fn used_bytes(link: &mut Link, peer: &Peer) -> Result<u64> {
    let all = Listing::read(&mut Leader::of(link)?)?.mirrors.into_iter().map(|status| status.mirror);
    let mirrors = Vec::from_iter(all.filter(|mirror| mirror.peer == peer.name));
    let mut used = 0u64;
    for (volume, tag) in Tag::of_all(link)? {
        if is_charged(peer, &mirrors, &String::from_utf8_lossy(&volume.name), tag.as_ref()) {
            used = used.saturating_add(volume.size);
        }
    }
    Ok(used)
}

/// Calls `allocate`, unless `growth` more bytes for the copy of `volume` exceed the peer's quota. It must create or grow that copy.
pub(crate) fn charge(
    link: &mut Link,
    peer: &Peer,
    volume: &str,
    growth: u64,
    allocate: impl FnOnce(&mut Link) -> Result<()>,
) -> Result<()> {
    let Some(quota) = peer.quota else { return allocate(link) };
    let name = &peer.name;
    let ino = Peer::find(link, name)?.ok_or_else(|| crate::peers::not_found(name))?;
    // The peer's other mirrors may grow at the same time.
    Peer::lock(link, name, ino)?;
    let needed = used_bytes(link, peer)?.saturating_add(growth);
    ensure_as!(
        NoSpace,
        needed <= quota,
        "with volume `{volume}`, the copies from peer `{name}` would have {}, but their quota is {}; in the copy's cluster, delete \
         former copies, or raise it with `pstorage mirror peer set {name} --quota SIZE`",
        units::bytes(needed),
        units::bytes(quota)
    );
    allocate(link)?;
    mirrored::unlock(link, ino)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{invitation, primary};

    #[test]
    fn copies_and_former_copies_are_charged_but_not_the_cluster_s_own_volumes() {
        let peer = invitation().0;
        let own = Mirror { id: 1, ..primary() };
        let copy = Mirror { id: 2, role: Role::Copy, volumes: vec!["db".into()], ..primary() };
        let mirrors = [own, copy];
        for (name, mirror, expected) in [
            ("v1", Some(2), true),
            ("v1", Some(1), false),
            ("v1", Some(3), false),
            ("v1", None, false),
            ("v1.0123abcd", None, true),
            ("db.0123abcd", None, true),
            ("other.0123abcd", None, false),
            ("v1.original", None, false),
        ] {
            let tag = mirror.map(|mirror| Tag { mirror, member: name.into() });
            assert_eq!(is_charged(&peer, &mirrors, name, tag.as_ref()), expected, "{name} {mirror:?}");
        }
    }
}
