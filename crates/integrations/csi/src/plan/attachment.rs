//! Turns publishing and unpublishing into changes of a volume's exclusive attachment.

use super::names::Prefix;
use crate::error::Result;
use manage::volumes::{Attachment, Migration, Owner, VolumeState};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    None,
    /// Makes the node the owner. It returns only once all former writers are fenced.
    Attach,
    /// Removes the owner, and fences its writer if it still has one.
    Detach,
    Migrate(Migration),
}

fn is(place: &Option<Owner>, node: &str) -> bool {
    place.as_ref().is_some_and(|owner| owner.name == node)
}

/// Returns the place of a node to which the volume is published for writing.
pub fn place_of<'a>(attachment: &'a Attachment, node: &str) -> Option<&'a Owner> {
    attachment.owner.iter().chain(&attachment.target).find(|owner| owner.name == node)
}

/// Returns the id and the name of each node that should have a VolumeAttachment, apart from `except`. An owner without the prefix
/// is an administrator's, and one that is not explicit leaves by itself.
pub fn published_nodes<'a>(
    attachment: &'a Attachment,
    prefix: &Prefix,
    except: Option<&str>,
) -> Vec<(&'a str, &'a str)> {
    let ids = attachment.target.iter().chain(&attachment.owner).map(|owner| owner.name.as_str());
    let others = ids.filter(|id| attachment.is_explicit && Some(*id) != except);
    others.filter_map(|id| Some((id, prefix.node_name(id)?))).collect()
}

/// What a node maps a volume for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    Read,
    Write,
    /// A reader is the writer for one mount, in which the kernel replays the file system's journal.
    Replay,
}

/// An owner that is not explicit is a reader that replays a journal.
pub fn is_published(attachment: &Attachment, node: &str) -> bool {
    attachment.is_explicit && place_of(attachment, node).is_some()
}

/// Whether the node is the first of two. The cluster takes that one for the source of a migration, and gives it no new writer.
pub fn must_become_target(attachment: &Attachment, node: &str) -> bool {
    attachment.is_explicit && attachment.target.is_some() && is(&attachment.owner, node)
}

pub fn check_access(VolumeState { name, attachment, .. }: &VolumeState, node: &str, access: Access) -> Result<()> {
    match (access, &attachment.owner) {
        // Otherwise a node that has been given up could take the volume before its successor does.
        (Access::Write, _) if !is_published(attachment, node) => Err(error!(
            FailedPrecondition,
            "volume `{name}` is not published to {node}; if a VolumeAttachment says that it is, run `pstorage volume attach \
             {name} --to {node} --force`"
        )),
        (Access::Replay, Some(owner)) if attachment.is_explicit || owner.name != node => {
            Err(error!(Unavailable, "volume `{name}` cannot be mounted read-only while {} writes it", owner.name))
        }
        _ => Ok(()),
    }
}

/// Kubernetes never unpublishes a volume from an owner that it does not know of, such as one from a backup of the metadata.
pub fn held_by(volume: &str, owner: &str) -> String {
    format!(
        "volume `{volume}` is published to {owner}; if no VolumeAttachment says so, run `pstorage volume detach {volume} --force`"
    )
}

/// A repeated call must not report success while the fence of an interrupted one is still under way.
fn unless_fencing(volume: &VolumeState) -> Result<Change> {
    require!(
        volume.attachment.fencing.is_empty(),
        Unavailable,
        "the former writer of volume `{}` is still being fenced; see `pstorage status`",
        volume.name
    );
    Ok(Change::None)
}

/// It never takes a volume from another node: Kubernetes decides that by unpublishing it there.
pub fn publish(volume: &VolumeState, node: &str, allows_second_node: bool) -> Result<Change> {
    let VolumeState { name, attachment, .. } = volume;
    require!(
        attachment.is_exclusive(),
        FailedPrecondition,
        "volume `{name}` is shared; run `pstorage volume set {name} --access exclusive`"
    );
    let Some(Owner { name: owner, writer, .. }) = &attachment.owner else { return Ok(Change::Attach) };
    match &attachment.target {
        _ if owner == node && !attachment.is_explicit => Ok(Change::Attach),
        _ if place_of(attachment, node).is_some() => unless_fencing(volume),
        Some(Owner { name: second, .. }) => Err(error!(
            FailedPrecondition,
            "volume `{name}` is published to {owner} and {second}, and cannot have a third node"
        )),
        None if !allows_second_node => Err(error!(FailedPrecondition, "{}", held_by(name, owner))),
        // Below feature level 16, the owner cannot get a new writer once there is a target.
        None if writer.is_none() => {
            Err(error!(Unavailable, "volume `{name}` can have a second node once {owner} has staged it"))
        }
        None => Ok(Change::Migrate(Migration::Begin(node.into()))),
    }
}

/// Without a node, the volume is unpublished from all.
pub fn unpublish(volume: &VolumeState, node: Option<&str>) -> Result<Change> {
    let Attachment { owner, target, .. } = &volume.attachment;
    match node {
        None if owner.is_some() => Ok(Change::Detach),
        Some(node) if is(target, node) => Ok(Change::Migrate(Migration::Abort)),
        Some(node) if is(owner, node) && target.is_some() => Ok(Change::Migrate(Migration::Finish)),
        Some(node) if is(owner, node) => Ok(Change::Detach),
        _ => unless_fencing(volume),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use manage::volumes::AccessMode;
    use tonic::Code;

    fn volume(owner: Option<&str>, target: Option<&str>) -> VolumeState {
        let [owner, target] = [owner, target].map(|name| Some(Owner { name: name?.into(), since: 0, writer: None }));
        let attachment =
            Attachment { mode: AccessMode::Exclusive, is_explicit: true, owner, target, ..Attachment::default() };
        VolumeState { attachment, ..VolumeState::default() }
    }

    #[test]
    fn publishing_never_displaces_a_node() {
        let plan = |owner, target, is_shared| publish(&volume(owner, target), "a", is_shared).map_err(|e| e.code);
        assert_eq!(plan(None, None, false), Ok(Change::Attach));
        assert_eq!(plan(Some("a"), None, false), Ok(Change::None));
        assert_eq!(plan(Some("b"), Some("a"), true), Ok(Change::None));
        assert_eq!(plan(Some("b"), None, false), Err(Code::FailedPrecondition));
        assert_eq!(plan(Some("b"), None, true), Err(Code::Unavailable));
        assert_eq!(plan(Some("b"), Some("c"), true), Err(Code::FailedPrecondition));
        assert_eq!(publish(&VolumeState::default(), "a", false).unwrap_err().code, Code::FailedPrecondition);
    }

    #[test]
    fn only_other_nodes_of_this_kubernetes_can_be_stale() {
        let (prefix, mut both) = ("k8s".parse().unwrap(), volume(Some("k8s/a"), Some("k8s/b")).attachment);
        assert_eq!(published_nodes(&both, &prefix, None), [("k8s/b", "b"), ("k8s/a", "a")]);
        assert_eq!(published_nodes(&both, &prefix, Some("k8s/a")), [("k8s/b", "b")]);
        assert_eq!(published_nodes(&volume(Some("host1"), Some("other/a")).attachment, &prefix, None), []);
        both.is_explicit = false;
        assert_eq!(published_nodes(&both, &prefix, None), []);
    }

    #[test]
    fn a_reader_writes_only_a_volume_without_another_owner() {
        let allowed =
            |volume| [Access::Read, Access::Write, Access::Replay].map(|a| check_access(&volume, "a", a).is_ok());
        let implicit = |owner| {
            let mut volume = volume(owner, None);
            volume.attachment.is_explicit = false;
            volume
        };
        assert_eq!([allowed(implicit(None)), allowed(implicit(Some("a")))], [[true, false, true]; 2]);
        assert_eq!([allowed(implicit(Some("b"))), allowed(volume(Some("b"), None))], [[true, false, false]; 2]);
        assert_eq!(allowed(volume(Some("a"), None)), [true, true, false]);
    }

    #[test]
    fn unpublishing_affects_only_the_named_node() {
        let plan = |owner, target| unpublish(&volume(owner, target), Some("a"));
        assert_eq!(plan(Some("a"), None), Ok(Change::Detach));
        assert_eq!(plan(Some("b"), None), Ok(Change::None));
        assert_eq!(plan(Some("a"), Some("b")), Ok(Change::Migrate(Migration::Finish)));
        assert_eq!(plan(Some("b"), Some("a")), Ok(Change::Migrate(Migration::Abort)));
        let mut fencing = volume(None, None);
        fencing.attachment.fencing.push(Default::default());
        assert_eq!(unpublish(&fencing, Some("a")).unwrap_err().code, Code::Unavailable);
    }
}
