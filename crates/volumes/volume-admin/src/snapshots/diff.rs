//! Lists the ranges in which two states of a volume may differ, without reading their data.

use crate::Engines;
use crate::snapshots::history::History;
use crate::snapshots::names;
use crate::volumes::rewrite::{self, Untouched};
use crate::volumes::{self};
use anyhow::{Result, bail};
use session::ensure_as;
use session::link::Link;
use session::observer::Observer;
use std::ops::Range;
use volume_stack::Volume;

/// Joins adjacent ranges before it passes them on.
struct Joiner<F> {
    pending: Range<u64>,
    visit: F,
}

impl<F: FnMut(Range<u64>) -> Result<()>> Joiner<F> {
    fn add(&mut self, bytes: Range<u64>) -> Result<()> {
        if bytes.start != self.pending.end {
            self.flush()?;
            self.pending.start = bytes.start;
        }
        self.pending.end = bytes.end;
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        if self.pending.is_empty() { Ok(()) } else { (self.visit)(self.pending.clone()) }
    }
}

/// Visits the ranges in order, and returns the size of the newer state. `first` is `VOLUME@NAME`. `second` is another snapshot
/// of the volume, for which `@NAME` is enough, or the volume itself if it is not attached.
pub fn diff(
    engines: Engines,
    link: &mut Link,
    first: &str,
    second: &str,
    observer: &dyn Observer,
    visit: impl FnMut(Range<u64>) -> Result<()>,
) -> Result<u64> {
    let (volume, first, second) = parse_names(first, second)?;
    let file = if second.is_some() { volumes::get(link, volume)? } else { volumes::get_for_change(link, volume)? };
    let mut history = History::of(engines, link, &file)?;
    let (old, new) = match (history.get(first)?, second.map(|name| history.get(name)).transpose()?) {
        (first, Some(second)) if first.id == second.id => return Ok(first.size),
        (first, Some(second)) if first.id > second.id => (second, Some(first)),
        in_order => in_order,
    };
    std::iter::once(&old).chain(&new).for_each(|snapshot| history.warn_if_damaged(snapshot, observer));
    history.damage.explain(volume).filter(|_| new.is_none()).inspect(|text| observer.warn(text));
    let untouched = new.is_none().then(|| Untouched::watch(link, &file, "compare")).transpose()?;
    let size = new.as_ref().map_or(file.size, |new| new.size);
    let mut joiner = Joiner { pending: 0..0, visit };
    history.each_change(link, (&old, new.as_ref()), 0..old.size, |changed| joiner.add(changed.bytes))?;
    if size > old.size {
        let device = match &new {
            Some(new) => history.open(&link.at, new)?,
            None => {
                rewrite::check_complete(link, &file)?;
                let storage = engines.raw_storage(Link::open(&link.at, session::link::CONNECT_TIMEOUT)?);
                Volume::open_in(storage, volume, block::Access::ReadOnly)?
            }
        };
        each_allocated(&device, old.size..size, |bytes| joiner.add(bytes))?;
        device.close()?.close()?;
    }
    untouched.map(|untouched| untouched.check(link, &file)).transpose()?;
    joiner.flush().map(|()| size)
}

/// Returns the volume and the names of the snapshots. The second is `None` for the current content.
fn parse_names<'a>(first: &'a str, second: &'a str) -> Result<(&'a str, &'a str, Option<&'a str>)> {
    let (volume, first) = names::parse_name(first)?;
    let (other, second) = second.split_once('@').map_or((second, None), |(other, name)| (other, Some(name)));
    let is_same = other == volume || other.is_empty() && second.is_some();
    ensure_as!(InvalidInput, is_same, "both names must belong to the same volume");
    second.map(names::check_name).transpose()?;
    Ok((volume, first, second))
}

/// Visits the parts of a range that are not holes.
pub fn each_allocated(
    device: &Volume,
    mut rest: Range<u64>,
    mut visit: impl FnMut(Range<u64>) -> Result<()>,
) -> Result<()> {
    while !rest.is_empty() {
        let extents = device.extents(rest.start, rest.end - rest.start)?;
        let Some(last) = extents.last() else { bail!("unexpected reply from the cluster: no extents") };
        rest.start = last.offset + last.length;
        extents.iter().filter(|e| e.allocated).try_for_each(|e| visit(e.offset..e.offset + e.length))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;
    use session::error::ErrorKind;

    #[test]
    fn both_states_belong_to_one_volume() {
        for (second, expected) in [("v@b", Some("b")), ("@b", Some("b")), ("v", None)] {
            assert_eq!(parse_names("v@a", second).unwrap(), ("v", "a", expected));
        }
        for (second, text) in
            [("w@b", "same volume"), ("w", "same volume"), ("", "same volume"), ("@", "invalid snapshot")]
        {
            assert_refused(parse_names("v@a", second), ErrorKind::InvalidInput, text);
        }
    }

    #[test]
    fn adjacent_changes_are_reported_as_one() {
        let mut seen = Vec::new();
        let visit = |range: Range<u64>| {
            seen.push(range);
            anyhow::Ok(())
        };
        let mut joiner = Joiner { pending: 0..0, visit };
        for range in [2..4, 4..6, 7..8, 8..9] {
            joiner.add(range).unwrap();
        }
        joiner.flush().unwrap();
        assert_eq!(seen, [2..6, 7..9]);
    }
}
