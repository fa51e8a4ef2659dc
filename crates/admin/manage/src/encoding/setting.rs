//! Applies a change of the storage attributes, once the encoding that results has been checked.

use super::{Encoding, Scheme};
use crate::files::tree::{self, Entry};
use crate::layout::{self, Change, FailureDomain, Layout};
use crate::{Observer, holders};
use anyhow::{Result, anyhow};
use client::ClientOp;
use session::leader::Leader;
use session::link::Link;
use session::observer::Progress;
use session::{ensure_as, error_as, keys};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use terminal::units;
use types::InodeId;
use types::plural;
use volume_admin::copy::keep_session;
use wire::LeaseKind;
use wire::details::Space;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::status::{CsReport, CsState};
use wire::stripes::{ENCODING_LEVEL, FileEncoding, StripeMsg};

/// Maximum number of changes in flight.
const MAX_IN_FLIGHT: usize = 64;

pub(crate) struct Setter<'a> {
    change: Change,
    observer: &'a dyn Observer,
    leader: Leader,
}

impl<'a> Setter<'a> {
    pub fn new(link: &Link, change: Change, observer: &'a dyn Observer) -> Result<Setter<'a>> {
        Ok(Setter { change, observer, leader: Leader::of(link)? })
    }

    /// Changes one file or directory, which messages call `what`. A refused encoding leaves it as it was.
    pub fn apply(&mut self, link: &mut Link, ino: InodeId, what: &str) -> Result<Result<(), MetaError>> {
        let old = match link.meta(MetaOp::Getattr { ino })? {
            Ok(outcome) => layout::from_outcome(outcome)?.1,
            Err(e) => return Ok(Err(e)),
        };
        self.apply_to(link, ino, old, what)
    }

    /// Like [`Self::apply`], for a file whose layout is known to be `old`.
    pub fn apply_to(
        &mut self,
        link: &mut Link,
        ino: InodeId,
        old: Layout,
        what: &str,
    ) -> Result<Result<(), MetaError>> {
        let (change, new) = (self.change, self.change.of(old));
        self.check_layout(link, &old, &new, what)?;
        if let Some(file) = self.file_encoding_if(ino, is_decoded(&old, &new))? {
            check_decoding(link, (ino, &old), &new, decoding_growth(&file, &new), what)?;
        }
        let (scheme, is_moved) = (scheme_to_check(&old, &new), is_moved(&old, &new));
        if !is_moved {
            self.check_domains(ino, scheme, &new, what)?;
        }
        for op in change.ops(ino, Some(&old)) {
            let is_encoding = matches!(op, MetaOp::SetEncoding { .. });
            let refusal = match (link.meta(op)?, scheme) {
                (Ok(_), _) => continue,
                (Err(MetaError::TooFewCs), Some(scheme)) if is_encoding => {
                    let found = self.domains(ino)?;
                    let found =
                        found.map_or_else(|| link.status().map(|report| count_domains(&report.cs, &new)), Ok)?;
                    too_few_domains(scheme, &new, found, what)
                }
                (Err(MetaError::LevelTooLow | MetaError::Unsupported), _) if is_encoding => level_too_low(),
                (Err(e), _) => return Ok(Err(e)),
            };
            return restore(link, ino, &old).and(Err(refusal));
        }
        // Only the leader knows how many failure domains suit another tier or domain.
        if is_moved && let Err(refusal) = self.check_domains(ino, scheme, &new, what) {
            return restore(link, ino, &old).and(Err(refusal));
        }
        Ok(Ok(()))
    }

    /// Checks the encoding that everything below a directory would get.
    pub fn check_tree(&mut self, link: &mut Link, root: Entry) -> Result<()> {
        if self.change.encoding.is_none() {
            return Ok(());
        }
        let (top, mut growth) = (format!("`{}`", root.path), 0);
        _ = holders::walk_own(link, root, |link, entries| {
            for file in self.leader.file_encodings(&tree::inodes(entries), None)? {
                let Some(entry) = entries.iter().find(|entry| entry.ino == file.ino) else { continue };
                let (new, what) =
                    (holders::change_for(entry, self.change).of(file.layout), format!("`{}`", entry.path));
                self.check_layout(link, &file.layout, &new, &what)?;
                if is_decoded(&file.layout, &new) && decoding_growth(&file, &new) > 0 {
                    growth += decoding_growth(&file, &new);
                    check_decoding(link, (file.ino, &file.layout), &new, growth, &top)?;
                }
                let scheme = scheme_to_check(&file.layout, &new).filter(|_| !is_moved(&file.layout, &new));
                if let Some(scheme) = scheme.filter(|scheme| (file.domains as usize) < scheme.shards()) {
                    return Err(too_few_domains(scheme, &new, file.domains as usize, &what));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(())
    }

    /// Changes all that belongs to a directory or file, apart from `root` itself. Returns the number of inodes, including `root`.
    pub fn apply_below(&mut self, link: &mut Link, root: Entry) -> Result<u64> {
        let (bar, top, mut done) = (Progress::start(self.observer, "changed", 0), root.ino, 1);
        _ = holders::walk_own(link, root, |link, entries| {
            self.observer.check_cancelled()?;
            let asked = if self.change.has_encoding() { tree::inodes(entries) } else { Vec::new() };
            let known = self.leader.file_encodings(&asked, None)?;
            for entry in entries.iter().filter(|entry| entry.ino != top) {
                let (change, old) =
                    (holders::change_for(entry, self.change), known.iter().find(|file| file.ino == entry.ino));
                done += u64::from(!change.is_empty());
                for op in change.ops(entry.ino, old.map(|file| &file.layout)) {
                    link.submit(ClientOp::Meta { op, want: LeaseKind::None });
                    // The encoding may depend on the operations before it.
                    link.drain(if change.is_ordered() { 0 } else { MAX_IN_FLIGHT })?;
                }
                bar.set_position(done);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        link.drain(0).map(|()| done)
    }

    fn check_layout(&mut self, link: &mut Link, old: &Layout, new: &Layout, what: &str) -> Result<()> {
        let Some(Encoding { scheme, .. }) = new.encoding() else { return Ok(()) };
        if old.encoding().is_none() {
            self.leader
                .call(|_| true, |leader| Ok(Some(leader.serves_encoding())))?
                .then_some(())
                .ok_or_else(level_too_low)?;
        }
        ensure_as!(
            InvalidInput,
            new.chunk_log2 <= Encoding::CHUNK_LOG2_MAX,
            "cannot encode {what}: its chunk size is {}, and erasure coding allows at most {}; copy the data to a place \
             with a smaller chunk-size",
            units::bytes(new.chunk_bytes()),
            units::bytes(1 << Encoding::CHUNK_LOG2_MAX)
        );
        let is_new = old.encoding().is_none_or(|old| old.scheme != scheme);
        if let Some(loss) = warning(new).filter(|_| is_new && !self.change.allows_less_redundancy) {
            ensure_as!(
                InvalidInput,
                self.observer.can_ask(),
                "cannot encode {what} without a confirmation: {loss}. Choose more parity shards, or confirm with --yes \
                 (REST API: allow_less_redundancy, StorageClass: allowLessRedundancy, Proxmox VE: \
                 pstorage-allow-less-redundancy)"
            );
            keep_session(link, || self.observer.confirm(&format!("For {what}, {loss}. Continue?")))??;
            self.change.allows_less_redundancy = true;
        }
        Ok(())
    }

    fn check_domains(&mut self, ino: InodeId, scheme: Option<Scheme>, layout: &Layout, what: &str) -> Result<()> {
        let Some(scheme) = scheme else { return Ok(()) };
        match self.domains(ino)? {
            Some(found) if found < scheme.shards() => Err(too_few_domains(scheme, layout, found, what)),
            _ => Ok(()),
        }
    }

    fn domains(&mut self, ino: InodeId) -> Result<Option<usize>> {
        Ok(self.file_encoding_if(ino, true)?.map(|file| file.domains as usize))
    }

    /// Returns `None` if this host's key is not told. A scoped one is told only about volumes that have a name.
    fn file_encoding_if(&mut self, ino: InodeId, is_needed: bool) -> Result<Option<FileEncoding>> {
        let query = StripeMsg::QueryFiles { files: vec![ino], request: None };
        if !is_needed || keys::check_message(self.leader.name(), &query.into()).is_err() {
            return Ok(None);
        }
        self.leader.file_encoding(ino)
    }
}

fn is_decoded(old: &Layout, new: &Layout) -> bool {
    old.encoding().is_some() && new.encoding().is_none()
}

/// Returns the bytes by which a file's replicas are larger than its shards.
fn decoding_growth(file: &FileEncoding, new: &Layout) -> u64 {
    (file.content_bytes * u64::from(new.norm)).saturating_sub(file.stored_bytes)
}

/// A decoding that lacks space would fill the cluster, and then stop half way.
pub(crate) fn check_decoding(
    link: &mut Link,
    (ino, old): (InodeId, &Layout),
    new: &Layout,
    growth: u64,
    what: &str,
) -> Result<()> {
    let Ok(MetaOutcome::Space(Space { free, .. })) = link.meta(MetaOp::Space { ino })? else { return Ok(()) };
    let free = free.saturating_mul(old.norm.into());
    ensure_as!(
        NoSpace,
        growth <= free,
        "cannot decode {what}: {} at least {} more disk space than the shards, but the cluster has only {} free; \
         delete data or add disks",
        plural::phrase(new.norm, "replica needs", "replicas need"),
        units::bytes(growth),
        units::bytes(free)
    );
    Ok(())
}

/// Says so if the layout's encoding survives fewer failures than its replicas.
pub(crate) fn warning(layout: &Layout) -> Option<String> {
    let (scheme, replicas) = (layout.encoding()?.scheme, layout.norm);
    let (parity, spare) = (scheme.parity, replicas.saturating_sub(1));
    let failures = plural::count(parity, "failure");
    (parity < spare).then(|| {
        format!(
            "encoding {scheme} survives {failures}, but {} {spare}",
            plural::phrase(replicas, "replica survives", "replicas survive")
        )
    })
}

fn is_moved(old: &Layout, new: &Layout) -> bool {
    (old.tier, old.domain) != (new.tier, new.domain)
}

/// Returns the new scheme, unless the change leaves its need for failure domains as it is.
fn scheme_to_check(old: &Layout, new: &Layout) -> Option<Scheme> {
    let scheme = |layout: &Layout| layout.encoding().map(|encoding| encoding.scheme);
    scheme(new).filter(|_| scheme(old) != scheme(new) || is_moved(old, new))
}

/// Undoes a change that was refused half-way.
fn restore(link: &mut Link, ino: InodeId, old: &Layout) -> Result<()> {
    let now = layout::get(link, ino)?.1;
    for op in Change::between(&now, old).ops(ino, Some(&now)) {
        link.meta(op)?.map_err(|e| anyhow!("the encoding was refused, but other attributes remain changed: {e}"))?;
    }
    Ok(())
}

/// Counts the failure domains of a layout as well as a report allows.
fn count_domains(servers: &[CsReport], layout: &Layout) -> usize {
    let domain = |server: &CsReport| match FailureDomain::of(layout) {
        Some(FailureDomain::Disk) => server.id.to_string(),
        Some(FailureDomain::Host) | None => server.host.clone(),
        Some(domain) => server.site.location[..FailureDomain::ALL.len() - domain as usize].join("."),
    };
    BTreeSet::from_iter(servers.iter().filter(|server| server.state != CsState::Releasing).map(domain)).len()
}

fn too_few_domains(scheme: Scheme, layout: &Layout, found: usize, what: &str) -> anyhow::Error {
    let (needed, domain) = (scheme.shards(), FailureDomain::of(layout).map_or("?", FailureDomain::name));
    error_as!(
        InvalidInput,
        "cannot encode {what}: {scheme} needs {}, but the cluster has {found} with \
         failure-domain={domain} and tier={}; add {domain}s, or choose fewer shards",
        plural::count(needed, "failure domain"),
        layout.tier
    )
}

fn level_too_low() -> anyhow::Error {
    error_as!(
        Unsupported,
        "erasure coding needs feature level {ENCODING_LEVEL}; upgrade all servers, then run `pstorage upgrade finalize`"
    )
}
