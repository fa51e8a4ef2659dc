//! Resolves the directory patterns of a scope against the namespace.

use super::subtrees::Subtrees;
use meta_state::{ROOT, State};
use types::InodeId;
use wire::access::{Scope, matches_entry};

/// One component of a pattern, with the existing directory to whose entries it applies.
struct Component {
    parent: InodeId,
    pattern: String,
    is_last: bool,
}

/// For `/a/b-*`, the *ancestors* are `/` and `/a`, and `/a/b-1` is a *matching* directory.
pub(super) struct DirectoryPatterns(Vec<Component>);

impl DirectoryPatterns {
    pub fn resolve(state: &State, scope: &Scope) -> DirectoryPatterns {
        let mut components = Vec::new();
        for path in scope.directory_patterns() {
            let (mut next, mut names) = (Some(ROOT), path.split('/').skip(1).peekable());
            while let Some((parent, name)) = next.zip(names.next()) {
                let is_last = names.peek().is_none();
                components.push(Component { parent, pattern: name.into(), is_last });
                next = if is_last { None } else { state.subdirectory(parent, name.as_bytes()) };
            }
        }
        DirectoryPatterns(components)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn is_ancestor(&self, ino: InodeId) -> bool {
        self.0.iter().any(|component| component.parent == ino)
    }

    /// The patterns of the entries that are visible in an ancestor.
    pub fn visible_in(&self, parent: InodeId) -> Vec<String> {
        self.0
            .iter()
            .filter(|component| component.parent == parent)
            .map(|component| component.pattern.clone())
            .collect()
    }

    /// Whether a directory with this name would be a matching one.
    pub fn is_matching_entry(&self, parent: InodeId, name: &[u8]) -> bool {
        self.components_for(parent, name).any(|component| component.is_last)
    }

    /// Whether a directory with this name would be an ancestor or a matching one.
    pub fn is_visible_entry(&self, parent: InodeId, name: &[u8]) -> bool {
        self.components_for(parent, name).next().is_some()
    }

    /// Whether the inode is a matching directory or lies below one. A file lies in the directory of its newest link.
    pub fn contains(&self, state: &State, subtrees: &Subtrees, ino: InodeId) -> bool {
        self.0.iter().filter(|component| component.is_last).any(|Component { parent, pattern, .. }| {
            let name =
                state.covering_directory(ino).and_then(|directory| subtrees.entry_above(state, *parent, directory));
            name.is_some_and(|name| matches_entry(pattern, &name))
        })
    }

    fn components_for(&self, parent: InodeId, name: &[u8]) -> impl Iterator<Item = &Component> {
        self.0.iter().filter(move |component| component.parent == parent && matches_entry(&component.pattern, name))
    }
}
