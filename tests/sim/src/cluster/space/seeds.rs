//! Draws a cluster, fills it, and takes it through random events.

use super::fixture::{Departure, Fixture};
use super::guest::Action;
use super::shape::Shape;
use super::topology::{Disk, Kind, Service};
use super::views::Chunk;
use crate::cluster::{ChunkActor, Switches};
use crate::rng::Rng;
use crate::run::{Failure, Outcome, Stats};
use crate::trace::Sink;
use crate::world::S;
use types::CsId;

const EVENTS: u32 = 5;
const NORM_MAX: u8 = 4;

#[derive(Clone, Debug)]
enum Event {
    /// All hosts of a domain leave.
    Leave(Kind, u32, Departure),
    Return(Kind, u32),
    Join(Vec<u32>),
    AddDisk {
        host: u32,
        mib: u32,
    },
    Drain(CsId),
    RaiseNorm {
        file: u32,
    },
    FillDisk(CsId),
    SlowDisk(CsId),
}

pub struct Run {
    pub fixture: Fixture,
    pub rng: Rng,
}

/// Runs one seed. `listen` receives the trace lines.
pub fn run(seed: u64, switches: Switches, listen: Option<Sink>) -> Outcome {
    marks::take_counts();
    let mut run = Run::new(seed, switches, listen);
    let result = run.run_events();
    run.into_outcome(seed, result)
}

impl Run {
    pub fn new(seed: u64, switches: Switches, listen: Option<Sink>) -> Run {
        let mut rng = Rng::new(seed);
        let fixture = Fixture::new(Shape::draw(&mut rng), switches, rng.fork(1), listen);
        Run { fixture, rng }
    }

    pub fn into_outcome(self, seed: u64, result: Result<(), String>) -> Outcome {
        let failure = result.err().map(|reason| Failure { reason, detail: self.fixture.describe_disks() });
        let Fixture { world, guest, .. } = self.fixture;
        let mut stats = Stats {
            acknowledged: guest.acknowledged,
            net: world.network.stats,
            time: world.now(),
            counts: world.counts.clone(),
            coverage: world.coverage.clone(),
            ..Stats::default()
        };
        stats.coverage.collect_points();
        Outcome { seed, failure, stats, hash: world.trace.value() }
    }

    fn run_events(&mut self) -> Result<(), String> {
        self.start(50..96)?;
        for _ in 0..EVENTS {
            self.run_event()?;
        }
        self.fixture.finish()
    }

    /// Fills the cluster to a percentage in this range, and starts the guest.
    pub fn start(&mut self, percent: std::ops::Range<u64>) -> Result<(), String> {
        self.fixture.fill(self.rng.range(percent.start, percent.end))?;
        // The leader repairs a closed file by itself, and an open one through its writer.
        let files = self.fixture.shape.files.len() as u32;
        self.fixture.busy_files = self.rng.range(1, u64::from(files) + 1) as u32;
        self.fixture.adds_data = true;
        for file in self.fixture.busy_files..files {
            self.fixture.begin(file, Action::Close);
        }
        Ok(())
    }

    /// Injects a random event, and lets time pass.
    pub fn run_event(&mut self) -> Result<(), String> {
        let Some(event) = (0..20).find_map(|_| self.draw_event()) else { return Ok(()) };
        self.fixture.world.note(|| format!("EVENT {event:?}"));
        self.inject(event);
        if self.rng.percent(25) {
            self.fixture.run_for(self.rng.below(7 * S))?;
            self.change_leader();
        }
        if self.rng.percent(70) { self.fixture.settle() } else { self.fixture.run_for(self.rng.range(S, 7 * S)) }
    }

    fn change_leader(&mut self) {
        if self.fixture.has_all_metadata_servers() {
            self.fixture.world.note(|| "EVENT the leader restarts".into());
            self.fixture.world.count("events: the leader restarts");
            self.fixture.restart_leader();
        }
    }

    /// Returns `None` if the event that was drawn is not possible now.
    fn draw_event(&mut self) -> Option<Event> {
        let shape = &self.fixture.shape;
        let mut disks = self.fixture.topology.disks.clone();
        disks.retain(|disk| disk.service == Service::Active);
        let disk = self.rng.pick(&disks)?;
        let kind = match self.rng.percent(40) {
            true if shape.sites > 0 => Kind::Site,
            true if shape.racks > 0 => Kind::Rack,
            _ => Kind::Host,
        };
        if !disk.is_running {
            return Some(Event::Return(kind, disk.domain(kind)));
        }
        match self.rng.below(100) {
            0..40 => {
                let departure = if self.rng.percent(60) { Departure::PowerLoss } else { Departure::Kill };
                self.may_leave(kind, disk.domain(kind)).then_some(Event::Leave(kind, disk.domain(kind), departure))
            }
            40..52 => {
                let count = self.rng.range(1, 3);
                Some(Event::Join((0..count).map(|_| shape.density.draw_disk_mib(&mut self.rng)).collect()))
            }
            52..62 => Some(Event::AddDisk { host: disk.host, mib: shape.density.draw_disk_mib(&mut self.rng) }),
            62..74 => Some(Event::Drain(disk.cs)),
            74..84 => {
                let file = self.rng.below(shape.files.len() as u64) as u32;
                (shape.files[file as usize].0 < NORM_MAX).then_some(Event::RaiseNorm { file })
            }
            84..94 => Some(Event::FillDisk(disk.cs)),
            _ => Some(Event::SlowDisk(disk.cs)),
        }
    }

    /// Whether each chunk keeps a clean replica without this domain, and the metadata servers keep their majority.
    fn may_leave(&mut self, kind: Kind, domain: u32) -> bool {
        if kind == Kind::Site && !self.fixture.has_all_metadata_servers() {
            return false;
        }
        let Fixture { world, topology, views, .. } = &mut self.fixture;
        let mut is_clean = |disk: &Disk, chunk: &Chunk| {
            let server = world.node::<ChunkActor>(disk.slot);
            server.is_some_and(|server| server.0.replica(chunk.id).is_some_and(|replica| !replica.unclean))
        };
        views.chunks.values().all(|chunk| {
            let mut members = chunk.servers().map(|cs| topology.disk(cs));
            members.any(|disk| disk.domain(kind) != domain && topology.is_up(disk) && is_clean(disk, chunk))
        })
    }

    fn hosts_in(&self, kind: Kind, domain: u32) -> Vec<u32> {
        let disks = &self.fixture.topology.disks;
        let is_inside = |host: &u32| disks.iter().any(|disk| disk.host == *host && disk.domain(kind) == domain);
        (0..self.fixture.host_count()).filter(is_inside).collect()
    }

    fn inject(&mut self, event: Event) {
        let name = match event {
            Event::Leave(kind, domain, departure) => {
                for host in self.hosts_in(kind, domain) {
                    self.fixture.leave(host, departure);
                }
                if kind == Kind::Site {
                    self.fixture.power_off_metadata_server(domain);
                }
                format!("a {kind:?} leaves")
            }
            Event::Return(kind, domain) => {
                for host in self.hosts_in(kind, domain) {
                    self.fixture.bring_back(host);
                }
                format!("a {kind:?} returns")
            }
            Event::Join(disks) => {
                self.fixture.add_host(&disks);
                "a host joins".into()
            }
            Event::AddDisk { host, mib } => {
                self.fixture.add_disk(host, mib);
                "a disk is added".into()
            }
            Event::Drain(cs) => {
                self.fixture.drain(cs);
                "a drain is requested".into()
            }
            Event::RaiseNorm { file } => {
                let (norm, min) = self.fixture.shape.files[file as usize];
                self.fixture.set_replicas(file, (norm + 1, min));
                "NORM rises".into()
            }
            Event::FillDisk(cs) => {
                self.fixture.fill_disk(cs, self.rng.range(3 * S, 15 * S));
                "a disk is full".into()
            }
            Event::SlowDisk(cs) => {
                self.fixture.slow_disk(cs, self.rng.range(8 * S, 15 * S));
                "a disk is slow".into()
            }
        };
        self.fixture.world.count(&format!("events: {}", name.to_lowercase()));
    }
}
