//! Tests of the quotas per user and group.

use crate::world::{World, new};
use meta_state::{Command, Outcome, ROOT, Refused, State};
use std::collections::BTreeMap;
use types::rng::Rng;
use types::{InodeId, LeaseEpoch};
use wire::details::{ByteQuota, Usage};
use wire::names::MetaError::{CrossQuota, NotDir, QuotaExceeded, TooLarge};
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr};
use wire::owner_quotas::{
    OWNER_LIMITS_MAX, OWNER_QUOTAS_LEVEL, Owner, OwnerKind, OwnerUse, Page, Query, Reply, Subject, UNLIMITED,
};

const EACH_USER: Subject = Subject::Default(OwnerKind::User);

fn world() -> World {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level: OWNER_QUOTAS_LEVEL });
    w
}
fn user(id: u32) -> Owner {
    Owner { kind: OwnerKind::User, id }
}
fn group(id: u32) -> Owner {
    Owner { kind: OwnerKind::Group, id }
}
fn limit(ino: InodeId, subject: Subject, bytes: u64, files: u64) -> MetaOp {
    MetaOp::SetOwnerQuota { ino, subject, bytes: Some(bytes), files: Some(files) }
}
fn node(parent: InodeId, name: &str, kind: FileKind, (uid, gid): (u32, u32)) -> MetaOp {
    MetaOp::MakeNode { parent, name: name.into(), new: NewInode { uid, gid, ..new() }, umask: 0, kind, rdev: 0 }
}
fn make(w: &mut World, parent: InodeId, name: &str, kind: FileKind, owners: (u32, u32)) -> Result<InodeId, MetaError> {
    w.op(node(parent, name, kind, owners)).map(|outcome| outcome.inodes().next().unwrap().ino)
}
fn resize(ino: InodeId, size: u64) -> MetaOp {
    MetaOp::Truncate { ino, size, epoch: LeaseEpoch::NONE, end: 0, zeroed: false }
}
fn chown(ino: InodeId, uid: Option<u32>, gid: Option<u32>) -> MetaOp {
    MetaOp::Setattr { ino, set: SetAttr { uid, gid, ..SetAttr::default() } }
}
fn rename(from: (InodeId, &str), to: (InodeId, &str), mode: RenameMode) -> MetaOp {
    MetaOp::Rename { parent: from.0, name: from.1.into(), to_parent: to.0, to_name: to.1.into(), mode, keep: false }
}
/// Applies an operation without the check of the whole state, which is too slow for thousands of them.
fn apply_unchecked(w: &mut World, op: MetaOp) -> Result<MetaOutcome, MetaError> {
    let command = w.command(op);
    w.index += 1;
    let Outcome::Op { result, .. } = w.state.apply(w.index, &command) else { panic!() };
    result
}
fn page(state: &State, ino: InodeId, after: Option<Owner>) -> Option<Page> {
    let Ok(MetaOutcome::OwnerQuotas(reply)) = state.query(&MetaOp::OwnerQuotas { ino, query: Query::List { after } })
    else {
        return None;
    };
    let Reply::Page(page) = *reply else { panic!() };
    page
}
fn used(state: &State, ino: InodeId) -> BTreeMap<Owner, Usage> {
    let owners = page(state, ino, None).unwrap().owners.into_iter();
    owners.filter(|owner| owner.used.files > 0).map(|owner| (owner.owner, owner.used)).collect()
}

#[test]
fn limits_need_the_level_and_a_directory_and_leave_no_rows() {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level: OWNER_QUOTAS_LEVEL - 1 });
    let command = w.command(limit(ROOT, EACH_USER, 1, 1));
    assert_eq!(w.apply(command), Outcome::Refused(Refused::Level(OWNER_QUOTAS_LEVEL)));
    w.apply(Command::FeatureLevel { level: OWNER_QUOTAS_LEVEL });
    let file = w.file("f", None);
    assert_eq!(w.op(limit(file, EACH_USER, 1, 1)), Err(NotDir));

    let rows = |w: &World| meta_state::Kv::range(w.state.kv(), &[60], Some(&[62])).count();
    let top = make(&mut w, ROOT, "top", FileKind::Dir, (0, 0)).unwrap();
    w.op(MetaOp::SetQuota { ino: top, bytes: Some(9), files: None }).unwrap();
    w.op(limit(top, EACH_USER, 1, 1)).unwrap();
    w.op(limit(top, EACH_USER, 0, 0)).unwrap();
    assert_eq!((rows(&w), w.state.quotas(top).len()), (0, 1));
    w.op(limit(top, Subject::Owner(group(5)), 1, 1)).unwrap();
    w.op(MetaOp::SetQuota { ino: top, bytes: Some(0), files: None }).unwrap();
    assert!(w.state.is_under_quota(top) && w.state.leasable_entries(top).is_none());
    w.op(MetaOp::Rmdir { parent: ROOT, name: "top".into() }).unwrap();
    assert_eq!(rows(&w), 0);
}

#[test]
fn each_owner_has_its_own_limit_or_the_default() {
    let mut w = world();
    let top = make(&mut w, ROOT, "top", FileKind::Dir, (0, 0)).unwrap();
    w.op(limit(top, EACH_USER, 100, 2)).unwrap();
    w.op(limit(top, Subject::Owner(user(2)), UNLIMITED, 0)).unwrap();
    w.op(limit(top, Subject::Owner(group(7)), 150, 0)).unwrap();
    let [root, one, two] = [0, 1, 2].map(|id| make(&mut w, top, &id.to_string(), FileKind::File, (id, id)).unwrap());
    assert_eq!([root, one, two].map(|ino| w.op(resize(ino, 101)).err()), [None, Some(QuotaExceeded), None]);
    w.op(resize(one, 100)).unwrap();
    make(&mut w, top, "a", FileKind::Fifo, (2, 2)).unwrap();
    assert_eq!(make(&mut w, top, "b", FileKind::Dir, (2, 2)), Err(QuotaExceeded), "the default limits its files");
    assert_eq!(make(&mut w, top, "a", FileKind::Dir, (2, 2)), Err(MetaError::Exists));

    assert_eq!(w.op(chown(root, Some(3), None)), Err(QuotaExceeded));
    w.op(chown(one, Some(1), Some(7))).unwrap();
    assert_eq!(w.op(chown(two, None, Some(7))), Err(QuotaExceeded));

    // An owner above its limit can still shrink, rename and give away.
    w.op(limit(top, EACH_USER, 10, 2)).unwrap();
    for op in [resize(one, 50), rename((top, "1"), (top, "one"), RenameMode::Replace), chown(one, Some(1), Some(1))] {
        w.op(op).unwrap();
    }

    // A new file counts for the group that it inherits.
    w.op(limit(top, Subject::Owner(group(7)), 0, 1)).unwrap();
    let shared = make(&mut w, top, "shared", FileKind::Dir, (0, 7)).unwrap();
    w.op(MetaOp::Setattr { ino: shared, set: SetAttr { mode: Some(0o2777), ..SetAttr::default() } }).unwrap();
    assert_eq!(make(&mut w, shared, "f", FileKind::File, (4, 4)), Err(QuotaExceeded));
}

#[test]
fn a_writer_learns_the_quotas_of_its_file_in_the_form_of_its_release() {
    let mut w = world();
    let top = make(&mut w, ROOT, "top", FileKind::Dir, (0, 0)).unwrap();
    let [limited, free] = [1, 0].map(|id| make(&mut w, top, &id.to_string(), FileKind::File, (id, 9)).unwrap());
    w.op(MetaOp::SetQuota { ino: top, bytes: Some(80), files: None }).unwrap();
    w.op(limit(ROOT, EACH_USER, 50, 0)).unwrap();
    w.op(limit(top, EACH_USER, 100, 0)).unwrap();
    w.op(resize(limited, 20)).unwrap();
    let quota = |directory, left| ByteQuota { directory, left };
    assert_eq!(w.state.owner_terms(limited).unwrap().quotas, [Some((user(1), quota(top, 30))), None]);
    let older = [limited, free].map(|ino| ByteQuota::of(&w.state.quotas_for_older_client(ino)));
    assert_eq!(older, [Some(quota(limited, 30)), Some(quota(top, 60))]);
}

#[test]
fn a_large_tree_is_counted_in_steps_and_does_not_cross_the_boundary() {
    let mut w = world();
    let top = make(&mut w, ROOT, "top", FileKind::Dir, (0, 0)).unwrap();
    let tree = make(&mut w, top, "tree", FileKind::Dir, (0, 0)).unwrap();
    for n in 0..4097 {
        apply_unchecked(&mut w, node(tree, &n.to_string(), FileKind::File, (n + 1, 1))).unwrap();
    }
    w.op(limit(top, EACH_USER, 0, 1)).unwrap();
    for uncounted in [4098, 2052, 4] {
        assert_eq!((page(&w.state, top, None).unwrap().uncounted, w.state.pending_owner_counts()), (uncounted, 1));
        w.apply(Command::Reap { steps: 128 });
    }
    assert_eq!(w.state.pending_owner_counts(), 0);
    let mut owners: Vec<OwnerUse> = Vec::new();
    loop {
        let next = page(&w.state, top, owners.last().map(|last| last.owner)).unwrap();
        owners.extend(next.owners);
        if next.is_last {
            break;
        }
    }
    assert!(owners.iter().map(|o| o.owner).eq((0..=4097).map(user).chain([0, 1].map(group))));
    assert_eq!(owners[4099].used.files, 4097);

    assert_eq!(w.op(rename((top, "tree"), (ROOT, "tree"), RenameMode::Replace)), Err(CrossQuota));
    w.op(rename((top, "tree"), (top, "renamed"), RenameMode::Replace)).unwrap();
    w.op(MetaOp::Unlink { parent: tree, name: "0".into(), keep: false }).unwrap();
    w.op(rename((top, "renamed"), (ROOT, "tree"), RenameMode::Replace)).unwrap();
    assert!(used(&w.state, top).is_empty());
    make(&mut w, top, "f", FileKind::File, (9, 9)).unwrap();
    assert_eq!(w.op(rename((ROOT, "tree"), (top, "tree"), RenameMode::Replace)), Err(QuotaExceeded));
}

#[test]
fn the_number_of_limits_is_bounded() {
    let mut w = world();
    let mut set = |id, files| apply_unchecked(&mut w, limit(ROOT, Subject::Owner(user(id)), 0, files)).map(drop);
    let count = OWNER_LIMITS_MAX as u32;
    (0..count).for_each(|id| set(id, 1).unwrap());
    assert_eq!([set(count, 1), set(1, 2), set(1, 0), set(count, 1)], [Err(TooLarge), Ok(()), Ok(()), Ok(())]);
}

/// Remembers the place of every inode, and of every removed directory.
#[derive(Default)]
struct Model {
    inodes: Vec<InodeId>,
    parents: BTreeMap<InodeId, InodeId>,
}

impl Model {
    fn update(&mut self, state: &State) {
        self.inodes.retain(|ino| state.inode(*ino).is_some());
        for &ino in self.inodes.iter().filter(|ino| **ino != ROOT) {
            let parent = match state.query(&MetaOp::Parent { ino }) {
                Ok(MetaOutcome::Attr { attr, .. }) => attr.ino,
                _ => state.covering_directory(ino).unwrap(),
            };
            self.parents.insert(ino, parent);
        }
    }
    fn recount(&self, state: &State, top: InodeId) -> BTreeMap<Owner, Usage> {
        let mut all = BTreeMap::<Owner, Usage>::new();
        let ancestors = |ino| std::iter::successors(self.parents.get(ino), |parent| self.parents.get(parent));
        for ino in self.inodes.iter().filter(|ino| ancestors(*ino).any(|above| *above == top)) {
            let Attr { uid, gid, kind, size, .. } = state.inode(*ino).unwrap().attr;
            for owner in Owner::both(uid, gid) {
                let usage = all.entry(owner).or_default();
                *usage = Usage {
                    bytes: usage.bytes + if kind == FileKind::File { size } else { 0 },
                    files: usage.files + 1,
                };
            }
        }
        all
    }
}

fn random_op(rng: &mut Rng, state: &State, inodes: &[InodeId]) -> MetaOp {
    let directories = Vec::from_iter(inodes.iter().copied().filter(|ino| state.covering_directory(*ino) == Some(*ino)));
    let [a, b] = [(); 2].map(|()| (*rng.pick(&directories), *rng.pick(&["x", "y", "z"])));
    let (ino, [uid, gid]) = (*rng.pick(inodes), [(); 2].map(|()| rng.below(3) as u32));
    match rng.below(24) {
        0..3 => node(a.0, a.1, FileKind::Dir, (uid, gid)),
        3..7 => node(a.0, a.1, *rng.pick(&[FileKind::File, FileKind::File, FileKind::Fifo]), (uid, gid)),
        7 => MetaOp::MakeTmpfile { parent: a.0, new: NewInode { uid, gid, ..new() }, umask: 0 },
        8 => MetaOp::Link { ino, parent: b.0, name: b.1.into() },
        9 | 10 => MetaOp::Unlink { parent: a.0, name: a.1.into(), keep: rng.one_in(3) },
        11 => MetaOp::Rmdir { parent: a.0, name: a.1.into() },
        12 => MetaOp::Forget { ino },
        13..16 => resize(ino, rng.below(1000)),
        16 | 17 => chown(ino, rng.one_in(2).then_some(uid), rng.one_in(2).then_some(gid)),
        18 => MetaOp::Setattr { ino: a.0, set: SetAttr { mode: Some(0o2777), ..SetAttr::default() } },
        19 => {
            let subjects = [EACH_USER, Subject::Default(OwnerKind::Group), Subject::Owner(user(uid))];
            let top = directories[rng.index(directories.len().min(6))];
            limit(top, *rng.pick(&subjects), *rng.pick(&[0, 0, 900, 2500]), *rng.pick(&[0, 0, 5, 15]))
        }
        _ => {
            let whiteout = RenameMode::Whiteout { replace: true, uid, gid };
            rename(a, b, *rng.pick(&[RenameMode::Replace, RenameMode::Replace, RenameMode::Exchange, whiteout]))
        }
    }
}

/// The world also compares the use with that of a reopened state after every command, which covers unfinished counts.
#[test]
fn the_use_equals_a_recount_and_never_grows_beyond_a_limit() {
    let (mut comparisons, mut refusals, mut unfinished) = (0, 0, 0);
    for seed in 0..12 {
        let (mut w, mut rng, mut model) = (world(), Rng::new(seed), Model { inodes: vec![ROOT], ..Model::default() });
        let mut newest = ROOT;
        for _ in 0..500 {
            let is_counted = |w: &World, top| page(&w.state, top, None).is_some_and(|page| page.uncounted == 0);
            let counted = model.inodes.iter().copied().filter(|top| is_counted(&w, *top));
            let before = BTreeMap::from_iter(counted.map(|top| (top, used(&w.state, top))));
            let op = random_op(&mut rng, &w.state, &model.inodes);
            refusals += u32::from(w.op(op.clone()) == Err(QuotaExceeded));
            if w.state.inode(InodeId(newest.0 + 1)).is_some() {
                newest.0 += 1;
                model.inodes.push(newest);
            }
            unfinished += w.state.pending_owner_counts();
            if rng.one_in(8) {
                w.apply(Command::Reap { steps: 1 });
            }
            model.update(&w.state);
            for &top in model.inodes.iter().filter(|top| is_counted(&w, **top)) {
                assert_eq!(used(&w.state, top), model.recount(&w.state, top), "seed {seed}, {op:?}");
                comparisons += 1;
                // A file that was linked before the quota applied may count elsewhere until one of its links is renamed.
                let Some(before) = before.get(&top).filter(|_| !has_links(&w.state, &op)) else { continue };
                for OwnerUse { owner, limit, used, .. } in page(&w.state, top, None).unwrap().owners {
                    let old = before.get(&owner).copied().unwrap_or_default();
                    let is_allowed = |used, old, limit| limit == 0 || used <= u64::max(old, limit);
                    let fits = is_allowed(used.bytes, old.bytes, limit.bytes)
                        && is_allowed(used.files, old.files, limit.files);
                    assert!(fits, "seed {seed}: {owner} has {used:?} of {limit:?} after {op:?}");
                }
            }
        }
    }
    assert!(comparisons > 5000 && refusals > 100 && unfinished > 100, "{comparisons}, {refusals}, {unfinished}");
}

/// Whether a rename has moved a regular file with several links.
fn has_links(state: &State, op: &MetaOp) -> bool {
    let is_linked = |(parent, name)| matches!(state.query(&MetaOp::Lookup { parent, name }), Ok(MetaOutcome::Attr { attr, .. }) if attr.kind == FileKind::File && attr.nlink > 1);
    matches!(op, MetaOp::Rename { .. }) && op.changed_entries().into_iter().any(is_linked)
}
