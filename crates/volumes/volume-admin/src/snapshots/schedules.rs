//! Starts, changes and ends the schedules that take snapshots of a volume.

use super::engine::Engine;
use super::interval::{INTERVAL_MAX, interval_text};
use super::native;
use crate::volumes::rewrite::Rewrite;
use crate::volumes::{self, VolumeFile};
use crate::{Engines, snapshots};
use anyhow::Result;
use session::ensure_as;
use session::link::Link;
use terminal::units;
use types::retention::Retention;
use wire::file_snapshots::{Change, KEPT_BY_AGE_MAX, NewSnapshot, Refusal};
use wire::volume::SnapshotEvent;
use wire::volume::backups::BACKUP_LEVEL;

/// Sets the schedule with this interval in seconds, or without `keep` ends it.
pub fn set(
    engines: Engines,
    link: &mut Link,
    volume: &str,
    interval: u64,
    keep: Option<u32>,
    engine: Option<Engine>,
) -> Result<()> {
    check_count(interval, keep)?;
    let file = volumes::get_for_change(link, volume)?;
    let engine = match Engine::required(link, std::slice::from_ref(&file), engine)? {
        None if keep.is_some() => start_schedule(link, &file, interval)?,
        required => required.unwrap_or(Engine::Csnap),
    };
    ensure_as!(
        NotFound,
        engines.get(engine).set_schedule(link, &file, interval, keep)?,
        "volume `{volume}` has no schedule with that interval; see `pstorage volume snapshots`"
    );
    Ok(())
}

/// Like [`set`], with a policy. One that has a rule by age needs native snapshots.
pub fn set_with_retention(
    engines: Engines,
    link: &mut Link,
    volume: &str,
    interval: u64,
    retention: Retention,
    engine: Option<Engine>,
) -> Result<()> {
    if let Some(count) = retention.as_count() {
        return set(engines, link, volume, interval, Some(count), engine);
    }
    check_policy(interval, retention)?;
    volumes::require_level(link, BACKUP_LEVEL, "keeping snapshots by age")?;
    let file = volumes::get_for_change(link, volume)?;
    let engine = match Engine::required(link, std::slice::from_ref(&file), engine)? {
        None => start_schedule(link, &file, interval)?,
        Some(required) => required,
    };
    ensure_as!(
        Unsupported,
        engine == Engine::Native,
        "only native snapshots can be kept by age; give --keep a number, or upgrade the users of volume `{volume}` and run \
         `pstorage volume convert {volume}`"
    );
    native::operations::change(link, &Change::SetScheduleByAge { ino: file.ino, interval, retention }).map(drop)
}

fn check_count(interval: u64, keep: Option<u32>) -> Result<()> {
    let is_valid = (1..=INTERVAL_MAX).contains(&interval) && keep.is_none_or(|keep| (1..255).contains(&keep));
    ensure_as!(
        InvalidInput,
        is_valid,
        "a schedule needs an interval from a second to a year, and keeps 1 to 254 snapshots"
    );
    Ok(())
}

fn check_policy(interval: u64, retention: Retention) -> Result<()> {
    ensure_as!(
        InvalidInput,
        (1..=INTERVAL_MAX).contains(&interval) && retention.kept_max() <= KEPT_BY_AGE_MAX,
        "a schedule needs an interval from a second to a year, and the counts of its policy must add up to at most {KEPT_BY_AGE_MAX}"
    );
    Ok(())
}

/// Returns the engine for the first schedule of a volume. Only an attempt shows whether the volume's users allow native
/// snapshots, so the schedule's first one is taken here.
fn start_schedule(link: &mut Link, file: &VolumeFile, interval: u64) -> Result<Engine> {
    let engine = Engine::preferred(link)?;
    if engine == Engine::Csnap || Rewrite::of(link, file.ino)?.is_some() {
        return Ok(engine);
    }
    let name = format!("auto-{}-{}", interval_text(interval), units::compact_utc(session::keys::unix_time()));
    let first = NewSnapshot { schedule: Some(interval), ..native::operations::new_snapshot(file.ino, &name)? };
    match native::try_change(link, Change::Take(vec![first]))? {
        Ok(_) => snapshots::report(link, &file.name, SnapshotEvent::Taken(name)),
        Err(Refusal::OldClient(_)) => return Ok(Engine::Csnap),
        // The leader tries again, and reports a failure.
        Err(_) => {}
    }
    Ok(engine)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;
    use session::error::ErrorKind;

    #[test]
    fn a_schedule_has_limits_for_its_interval_and_for_what_it_keeps() {
        for (interval, keep) in [(1, Some(1)), (INTERVAL_MAX, Some(254)), (1, None)] {
            check_count(interval, keep).unwrap();
        }
        for (interval, keep) in [(0, Some(1)), (INTERVAL_MAX + 1, None), (1, Some(0)), (1, Some(255))] {
            assert_refused(check_count(interval, keep), ErrorKind::InvalidInput, "keeps 1 to 254");
        }
        check_policy(INTERVAL_MAX, "24h,1000d".parse().unwrap()).unwrap();
        for (interval, policy) in [(0, "1d"), (INTERVAL_MAX + 1, "1d"), (1, "25h,1000d")] {
            assert_refused(check_policy(interval, policy.parse().unwrap()), ErrorKind::InvalidInput, "at most 1024");
        }
    }
}
