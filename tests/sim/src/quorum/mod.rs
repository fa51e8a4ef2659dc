//! A majority-quorum register on three servers (Attiya, Bar-Noy and Dolev), small enough to verify by inspection. It
//! tests the simulator itself: the correct version must pass every seed, and each planted bug must be detected.

mod client;
mod server;

use crate::actor::{HostId, Role, SlotId};
use crate::system::{Load, System};
use crate::world::World;
use types::CsId;

/// Blocks of each file.
pub const BLOCKS: u32 = 32;
const FILES: u32 = 2;
const SERVERS: u32 = 3;

/// Bugs that can be planted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// A server acknowledges a write before it is durable.
    NoFlush,
    /// A reader does not write back the value it read.
    NoWriteBack,
    /// A writer waits for only one server.
    OneAnswer,
    /// A server overwrites a newer value with an older one.
    OlderWins,
    /// A server overwrites a block in place without flushing, and trusts whatever it finds after a crash.
    InPlace,
    /// A client never retransmits a request.
    NoRepeat,
}

impl Bug {
    /// All bugs, by name.
    pub const ALL: [(&'static str, Bug); 6] = [
        ("no-flush", Bug::NoFlush),
        ("no-write-back", Bug::NoWriteBack),
        ("one-answer", Bug::OneAnswer),
        ("older-wins", Bug::OlderWins),
        ("in-place", Bug::InPlace),
        ("no-repeat", Bug::NoRepeat),
    ];
}

/// Three servers and two clients, optionally with a planted bug.
pub struct Quorum {
    bug: Option<Bug>,
}

impl Quorum {
    /// Creates the system with `bug` planted, or a correct one for `None`.
    pub fn new(bug: Option<Bug>) -> Quorum {
        Quorum { bug }
    }
}

impl System for Quorum {
    fn build(&mut self, world: &mut World) {
        let bug = self.bug;
        for i in 1..=SERVERS {
            let host = world.add_host();
            let maker = move |ctx: crate::actor::StartContext| server::Server::open(CsId(i), ctx, bug);
            world.add_slot(&format!("server {i}"), Role::Cs, host, 4096, Box::new(maker));
        }
        for i in 0..2 {
            let host = world.add_host();
            let maker = move |ctx| client::Client::open(ctx, (1..=SERVERS).map(CsId).collect(), bug);
            world.add_slot(&format!("client {i}"), Role::Client, host, 4096, Box::new(maker));
        }
    }
    fn load(&self) -> Load {
        Load {
            files: 0..FILES,
            ranges: vec![(0, 3), (16, 16)],
            bulk: vec![],
            names: false,
            truncations: false,
            clients: 2,
            counter_file: None,
        }
    }
    fn may_power_off(&mut self, _: &mut World, _: &[HostId]) -> bool {
        true
    }
    fn may_lose_disk(&mut self, _: &mut World, _: SlotId) -> bool {
        true
    }
    fn losses(&mut self, _: &mut World, _: &[HostId]) -> Vec<(u32, u32, u32)> {
        // Every acknowledged write is durable.
        Vec::new()
    }
    fn is_available(&mut self, _world: &mut World) -> bool {
        true
    }
    fn settled(&mut self, world: &mut World) -> Result<(), String> {
        match world.all_slots().into_iter().find(|s| !world.is_up(*s) && !world.slot(*s).disk_failed) {
            Some(s) => Err(format!("{} is down", world.slot(s).name)),
            None => Ok(()),
        }
    }
    fn inspect(&mut self, world: &mut World) -> Result<(), String> {
        for slot in world.slots_of(Role::Cs) {
            if let Some(s) = world.node::<server::Server>(slot) {
                s.inspect()?;
            }
        }
        Ok(())
    }
}
