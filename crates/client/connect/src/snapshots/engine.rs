//! Decides whether a volume's snapshots are native or in a csnap store. One volume never has both.

use super::{native, registry};
use crate::bail_as;
use crate::link::Link;
use crate::volumes::VolumeFile;
use anyhow::Result;
use types::InodeId;
use wire::file_snapshots::{Change, Settings};
use wire::names::{MetaError, MetaOp};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Engine {
    /// The chunk servers keep the old blocks.
    Native,
    /// A store keeps them, which the agents serve.
    Csnap,
}

impl Engine {
    pub fn name(self) -> &'static str {
        match self {
            Engine::Native => "native",
            Engine::Csnap => "csnap",
        }
    }

    /// Returns the engine to which a volume is bound by its snapshots, its base, its schedules or its settings.
    pub fn of(link: &mut Link, ino: InodeId) -> Result<Option<Engine>> {
        let marks = registry::marks(link, ino)?;
        if marks.origin.is_some() || marks.clone.is_some() {
            return Ok(Some(Engine::Csnap));
        }
        let listing = native::list(link, ino)?;
        let is_plain =
            listing.snapshots.is_empty() && listing.base.is_none() && listing.settings == Settings::default();
        Ok((!is_plain).then_some(Engine::Native))
    }

    /// Returns the engine that all these volumes must use, or `None` if neither they nor the user have decided it.
    pub fn required(link: &mut Link, files: &[VolumeFile], wanted: Option<Engine>) -> Result<Option<Engine>> {
        let mut first: Option<(Engine, &str)> = None;
        for VolumeFile { name, ino, .. } in files {
            let Some(engine) = Engine::of(link, *ino)? else { continue };
            match (engine, wanted, *first.get_or_insert((engine, name))) {
                (Engine::Csnap, Some(Engine::Native), _) => bail_as!(
                    InvalidInput,
                    "volume `{name}` uses csnap; leave out --engine, or run `pstorage volume convert {name}` first"
                ),
                (Engine::Native, Some(Engine::Csnap), _) => {
                    bail_as!(InvalidInput, "volume `{name}` uses native snapshots, so it cannot have a csnap store")
                }
                (_, _, (other, other_name)) if other != engine => {
                    let (csnap, native) =
                        if engine == Engine::Csnap { (name.as_str(), other_name) } else { (other_name, name.as_str()) };
                    bail_as!(
                        InvalidInput,
                        "volume `{native}` uses native snapshots and `{csnap}` uses csnap, so they cannot be taken at \
                         one instant; run `pstorage volume convert {csnap}` first, or take them separately"
                    )
                }
                _ => {}
            }
        }
        Ok(wanted.or(first.map(|(engine, _)| engine)))
    }

    /// Returns the engine of a volume's first snapshot, which depends on the cluster's feature level.
    pub fn preferred(link: &mut Link) -> Result<Engine> {
        // An empty group changes nothing, and the leader checks the level before it refuses the group.
        let probe = link.meta(MetaOp::ChangeSnapshots(Box::new(Change::Take(Vec::new()))))?;
        Ok(if matches!(probe, Err(MetaError::LevelTooLow)) { Engine::Csnap } else { Engine::Native })
    }

    /// Fails if the cluster cannot take snapshots with this engine.
    pub fn check_available(self, link: &mut Link) -> Result<()> {
        match self {
            Engine::Native => native::try_change(link, Change::Take(Vec::new())).map(drop),
            Engine::Csnap => super::manage::check_servers_can_run(&link.at),
        }
    }
}

impl std::str::FromStr for Engine {
    type Err = String;

    fn from_str(text: &str) -> Result<Engine, String> {
        let found = [Engine::Native, Engine::Csnap].into_iter().find(|engine| text.eq_ignore_ascii_case(engine.name()));
        found.ok_or("expected `native` or `csnap`".into())
    }
}
