//! Times planning for a large cluster beside `crm_simulate`.

use crate::figure::{self, Target};
use crate::pacemaker;
use crate::random::NOW;
use crate::statistics::median;
use anyhow::{Context, Result, ensure};
use ha_policy::model::{
    Agent, AgentClass, AttributeSet, Cluster, Configuration, Group, Location, LocationSubject, Millis, Node, NodeState,
    Operation, Preference, Primitive, Probed, Resource, Score, State, Task,
};
use ha_policy::scenario::Simulation;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const NODES: usize = 64;
const GROUPS: usize = 256;
const TARGET_SPEEDUP: Target = Target::AtLeast(50.0);
const TARGET_GROWTH: Target = Target::AtMost(30.0);
/// Linux reports CPU time in hundredths of a second, so a measurement repeats for at least this long.
const MIN_DURATION: Duration = Duration::from_secs(2);

/// Time the planning of 64 nodes with 256 groups of three beside crm_simulate, and of ten times that size.
#[derive(clap::Args)]
pub struct Bench {
    /// Time `PROGRAM ha simulate` instead of the same code in this process.
    #[arg(long, value_name = "PROGRAM")]
    program: Option<PathBuf>,
    /// Holds the input files, which need 200 MB.
    #[arg(long, default_value = "target/ha-bench")]
    dir: PathBuf,
}

/// Seconds per run.
#[derive(Clone, Copy)]
struct Timing {
    /// The median.
    wall: f64,
    /// The mean, including child processes.
    cpu: f64,
}

impl Bench {
    pub fn run(&self) -> Result<()> {
        std::fs::create_dir_all(&self.dir).with_context(|| self.dir.display().to_string())?;
        let peer = pacemaker::version()?;
        let compare = |what: String, slow: Timing, fast: Timing, target: Target| {
            println!("  => {what}: {:.1} times (CPU time: {:.1})", slow.wall / fast.wall, slow.cpu / fast.cpu);
            figure::report(&what, slow.wall / fast.wall, "×", target);
        };
        for (state, loses_node) in [("steady", false), ("one node failed", true)] {
            println!("{state:58}{:>10}{:>10}", "wall ms", "CPU ms");
            let [base, more_groups] = [GROUPS, 10 * GROUPS].map(|groups| running_cluster(NODES, groups, loses_node));
            let (base, more_groups) = (base?, more_groups?);

            let file = self.save(&base, "base.xml")?;
            let theirs = measure(&format!("{peer}, {}", describe(&base, &file)?), || {
                run(Command::new("crm_simulate").args(["--run", "--xml-file"]).arg(&file))
            })?;
            let ours = measure(&format!("pstorage, {}", describe(&base, &file)?), || self.simulate(&file))?;
            compare(format!("speed-up, {state}"), theirs, ours, TARGET_SPEEDUP);
            let file = self.save(&more_groups, "large.xml")?;
            let large = measure(&format!("pstorage, {}", describe(&more_groups, &file)?), || self.simulate(&file))?;
            std::fs::remove_file(file)?;
            compare(format!("growth with the groups, {state}"), large, ours, TARGET_GROWTH);

            // With ten times the nodes as well, the probe records would make a file 100 times as large.
            let small = measure_planner(&base)?;
            let large = measure_planner(&running_cluster(10 * NODES, 10 * GROUPS, loses_node)?)?;
            compare(format!("growth with nodes and groups, {state}"), large, small, TARGET_GROWTH);
        }
        Ok(())
    }

    fn save(&self, cluster: &Cluster, name: &str) -> Result<PathBuf> {
        let path = self.dir.join(name);
        std::fs::write(&path, cib::write(cluster)).with_context(|| path.display().to_string())?;
        Ok(path)
    }

    /// Reads the file, plans and prints, as `crm_simulate` does.
    fn simulate(&self, file: &Path) -> Result<()> {
        let arguments = ["simulate", "--json", "--cib", file.to_str().context("the path is not UTF-8")?];
        match &self.program {
            Some(program) => run(Command::new(program).arg("ha").args(arguments)),
            None => crate::command::run(&arguments).map(drop),
        }
    }
}

fn describe(cluster: &Cluster, file: &Path) -> Result<String> {
    Ok(format!("{}, file of {} MB", size(cluster), file.metadata()?.len() / 1_000_000))
}

fn size(Cluster { configuration, .. }: &Cluster) -> String {
    format!("{} nodes x {} groups", configuration.nodes.len(), configuration.resources.len() - 1)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdout(Stdio::null()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn measure_planner(cluster: &Cluster) -> Result<Timing> {
    measure(&format!("planner alone, {}", size(cluster)), || {
        black_box(ha_policy::plan(&cluster.configuration, &cluster.state, NOW, None));
        Ok(())
    })
}

fn measure(label: &str, mut work: impl FnMut() -> Result<()>) -> Result<Timing> {
    let (begin, cpu_before) = (Instant::now(), cpu_seconds()?);
    let mut runs = Vec::new();
    while begin.elapsed() < MIN_DURATION {
        let start = Instant::now();
        work()?;
        runs.push(start.elapsed().as_secs_f64());
    }
    let cpu = (cpu_seconds()? - cpu_before) / runs.len() as f64;
    let timing = Timing { wall: median(runs), cpu };
    println!("  {label:56}{:10.1}{:10.1}", timing.wall * 1e3, timing.cpu * 1e3);
    Ok(timing)
}

/// The user and system time of this process and its finished children: fields 14 to 17 of proc_pid_stat(5).
fn cpu_seconds() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(4);
    Ok(fields.map(str::parse::<f64>).sum::<Result<f64, _>>()? / 100.0)
}

/// Each group has a disk, an address and a daemon, and prefers one node. Every resource has been probed everywhere.
fn running_cluster(nodes: usize, groups: usize, loses_node: bool) -> Result<Cluster> {
    let name = |node: usize| format!("node{}", node + 1);
    let device = Agent { class: AgentClass::Stonith, provider: None, kind: "fence_dummy".into() };
    let mut configuration = Configuration {
        nodes: (0..nodes).map(|node| Node::new((node + 1).to_string(), name(node))).collect(),
        resource_defaults: vec![AttributeSet::of([("resource-stickiness", "200")])],
        resources: vec![Resource::Primitive(Primitive::new("fence", device))],
        ..Configuration::default()
    };
    for group in 0..groups {
        let id = format!("service{group}");
        let member = |part: &str| Primitive {
            parameters: vec![AttributeSet::of([("state", &*format!("/run/{id}-{part}"))])],
            operations: vec![Operation::new("", Task::Monitor, Millis::from_secs(10))],
            ..Primitive::new(format!("{id}-{part}"), Agent::ocf("pacemaker", "Dummy"))
        };
        let members = ["disk", "address", "daemon"].map(member).to_vec();
        configuration.resources.push(Resource::Group(Group { id: id.clone(), members, ..Group::default() }));
        configuration.locations.push(Location {
            id: format!("{id}-home"),
            subject: LocationSubject::Resource(id),
            role: None,
            preference: Preference::Node { node: name(group % nodes), score: Score::new(100) },
            discovery: None,
            lifetime: Vec::new(),
        });
    }
    let online = |node| NodeState { probed: Probed::AllExcept(Default::default()), ..NodeState::online(name(node)) };
    let nodes = (0..nodes).map(online).collect();
    let state = State { has_quorum: true, dc: Some(name(0)), recorded_at: Some(NOW), nodes, ..State::default() };
    let mut simulation = Simulation::new(Cluster { configuration, state }, NOW, None);
    let run = simulation.settle();
    ensure!(run.is_settled() && run.placement().len() == 3 * groups + 1, "the cluster did not start");
    if loses_node {
        simulation.node_fail(&name(1))?;
    }
    Ok(simulation.cluster)
}
