//! An engine on local files. The tests supply its bytes and its time, and no address in them is ever contacted.

use crate::storage::{FaultyFiles, add_volume};
use iscsi::config::{Secret, Target};
use iscsi::{Config, ConnectionId, Endpoints, Engine};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

pub const IQN: &str = "iqn.2014-06.com.pstorage:test";
pub const SECRET: &str = "initiator-secret";
pub const TARGET_SECRET: &str = "target-secret";

pub fn secret(text: &str) -> Secret {
    Secret::new(text.into()).unwrap()
}

/// LUN 0 is the volume `disk`.
pub fn open_target() -> Target {
    let mut target = Target::new("test", None).unwrap();
    target.add_lun(0, "disk", false).unwrap();
    target
}

pub fn chap_target() -> Target {
    let mut target = open_target();
    target.add_account("host", secret(SECRET)).unwrap();
    target.set_target_account("storage", secret(TARGET_SECRET)).unwrap();
    target
}

/// What the target has sent on a connection.
#[derive(Default)]
pub struct Wire {
    pub bytes: Vec<u8>,
    pub is_blocked: bool,
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_blocked { Err(ErrorKind::WouldBlock.into()) } else { self.bytes.write(bytes) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub struct State {
    pub engine: Engine,
    pub storage: FaultyFiles,
    pub disk: File,
    pub now: Instant,
    pub wires: BTreeMap<ConnectionId, Wire>,
    pub closed: BTreeSet<ConnectionId>,
    portal: SocketAddr,
}

impl State {
    /// Runs until nothing is left to do.
    pub fn settle(&mut self) {
        loop {
            self.engine.run_timers(self.now);
            while let Some(id) = self.engine.next_changed() {
                self.send(id);
            }
            self.engine.submit(&mut self.storage);
            let events = self.storage.run();
            if events.is_empty() {
                return;
            }
            events.into_iter().for_each(|event| self.engine.on_event(event));
        }
    }

    pub fn send(&mut self, id: ConnectionId) {
        if self.engine.send(id, self.wires.entry(id).or_default()).is_none() {
            self.closed.insert(id);
        }
    }
}

#[derive(Clone)]
pub struct Fixture(Rc<RefCell<State>>);

impl Fixture {
    pub fn new(target: Target) -> Fixture {
        Fixture::with(Config::new(target, vec![([127, 0, 0, 1], 3260).into()]))
    }

    pub fn with(config: Config) -> Fixture {
        let (mut storage, now, portal) = (FaultyFiles::new(), Instant::now(), config.portals[0]);
        let disk = add_volume(&mut storage.files, "disk");
        let (engine, wires, closed) = (Engine::new(config, now), BTreeMap::new(), BTreeSet::new());
        let fixture = Fixture(Rc::new(RefCell::new(State { engine, storage, disk, now, wires, closed, portal })));
        fixture.change(|_| {});
        fixture
    }

    /// Inspects or changes the state, and then lets the target react.
    pub fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.borrow_mut();
        let result = change(&mut state);
        state.settle();
        result
    }

    pub fn accept(&self) -> Option<ConnectionId> {
        self.change(|state| {
            let portal = state.portal;
            let ip = if portal.ip().is_unspecified() { [192, 0, 2, 1].into() } else { portal.ip() };
            let (local, peer) = (SocketAddr::new(ip, portal.port()), SocketAddr::new(ip, 50000));
            state.engine.accept(Endpoints { portal, local, peer }, state.now)
        })
    }

    pub fn sleep(&self, seconds: u64) {
        self.change(|state| state.now += Duration::from_secs(seconds));
    }

    pub fn reconfigure(&self, target: &Target) {
        self.change(|state| state.engine.reconfigure(target.clone()));
    }
}
