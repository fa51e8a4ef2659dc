//! Attribute changes of covered inodes. The results match those of `meta_state::namespace`.

use super::WritebackHandler;
use super::routing::{Detour, Local, answer};
use super::tree::Cover;
use types::InodeId;
use wire::details::AclKind;
use wire::modes::{with_permissions, without_privileges};
use wire::names::{FileKind, SetAttr, SetTime};

impl WritebackHandler<'_> {
    /// Fails unless the attributes of the inode may be changed here now.
    pub(super) fn check_covered(&mut self, ino: InodeId) -> Result<(), Detour> {
        match self.state.tree.nodes.get(&ino).map(|node| (node.cover, node.directory())) {
            Some((Cover::Full, directory)) => self.check_writable(directory),
            Some(_) => Err(Detour::Ordinary),
            None if self.request_lease(ino, false) => Err(Detour::Wait),
            None => Err(Detour::Ordinary),
        }
    }

    pub(super) fn set_attributes(&mut self, ino: InodeId, set: &SetAttr) -> Local {
        if set.size.is_some() {
            return Err(Detour::Ordinary);
        }
        self.check_covered(ino)?;
        let time = self.client.env.wall();
        let node = self.state.tree.nodes.get_mut(&ino).ok_or(Detour::Ordinary)?;
        let attr = &mut node.attr;
        attr.mode = set.mode.map_or(attr.mode, |mode| mode & 0o7777);
        (attr.uid, attr.gid) = (set.uid.unwrap_or(attr.uid), set.gid.unwrap_or(attr.gid));
        if attr.kind == FileKind::File && set.clears_privileges() {
            attr.mode = without_privileges(attr.mode);
        }
        let stamp = |set: SetTime| if let SetTime::At(at) = set { at } else { time };
        (attr.atime, attr.mtime) = (set.atime.map_or(attr.atime, stamp), set.mtime.map_or(attr.mtime, stamp));
        attr.ctime = time;
        let outcome = node.outcome();
        if let Some(mtime) = set.mtime {
            // A file lease reports the modification time too.
            let set = SetAttr { mtime: Some(SetTime::At(stamp(mtime))), ..SetAttr::default() };
            self.client.with_file(ino, |file| file.writer().on_setattr(&set));
        }
        self.note_change(ino, true);
        self.state.stats.changes += 1;
        answer(outcome)
    }

    /// Handles the lists that `cp -a` sets, which say no more than the mode. A covered inode has no list.
    pub(super) fn set_acl(&mut self, ino: InodeId, kind: AclKind, value: &[u8], clears_set_gid: bool) -> Local {
        let permissions = kind.equivalent_mode(value);
        if permissions.is_none() && !value.is_empty() {
            return Err(Detour::Ordinary);
        }
        self.check_covered(ino)?;
        let node = self.state.tree.nodes.get(&ino).filter(|node| node.attr.kind != FileKind::Symlink);
        let before = node.ok_or(Detour::Ordinary)?.attr.mode;
        let mode = permissions.map(|bits| with_permissions(before, bits, clears_set_gid));
        self.set_attributes(ino, &SetAttr { mode, ..SetAttr::default() })
    }
}
