//! Sixteen scenarios for a cluster of four services on five nodes, played through `pstorage ha simulate`.
//!
//! They are the promises of the PVFS2 high-availability set-up: a lost node is fenced first, the spare is used first,
//! nothing fails back, and two of five nodes may be lost.

use crate::command;
use anyhow::{Context, Result, bail, ensure};
use ha_policy::model::{AgentClass, Cluster, Group, Resource, set_value};
use serde_json::Value;
use std::cell::Cell;
use std::path::{Path, PathBuf};

const NODES: &str = "node1,node2,node3,node4,node5";

/// Play the failover scenarios on a file with four groups that prefer node1 to node4, and a cloned fence device.
#[derive(clap::Args)]
pub struct Failover {
    /// Each group must have a Filesystem resource and end with a daemon, and both must have a monitor.
    file: PathBuf,
}

impl Failover {
    pub fn run(&self) -> Result<bool> {
        let player = Player::new(&self.file)?;
        let mut failures = 0;
        for (number, (title, scenario)) in SCENARIOS.iter().enumerate() {
            let result = scenario(&player);
            failures += usize::from(result.is_err());
            let verdict = result.map_or_else(|error| format!("FAILED: {error:#}"), |()| "ok".into());
            println!("{:2} {title}: {verdict}", number + 1);
        }
        Ok(failures == 0)
    }
}

struct Player {
    file: PathBuf,
    groups: Vec<Group>,
    device: String,
    dir: PathBuf,
    files: Cell<usize>,
}

/// The result of one `simulate`.
struct Step {
    saved: PathBuf,
    json: Value,
}

impl Drop for Player {
    fn drop(&mut self) {
        // Leftovers in the temporary directory do no harm.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn read(file: &Path) -> Result<Cluster> {
    Ok(cib::read(&std::fs::read(file).with_context(|| file.display().to_string())?)?.cluster)
}

impl Player {
    fn new(file: &Path) -> Result<Player> {
        let configuration = read(file)?.configuration;
        let group =
            |resource: &Resource| if let Resource::Group(group) = resource { Some(group.clone()) } else { None };
        let groups: Vec<Group> = configuration.resources.iter().filter_map(group).collect();
        ensure!(groups.len() == 4, "the file must have four groups");
        let device = configuration.primitives().find(|primitive| primitive.agent.class == AgentClass::Stonith);
        let device = device.context("the file must have a fence device")?.id.clone();
        let dir = std::env::temp_dir().join(format!("ha-failover-{}", std::process::id()));
        std::fs::create_dir(&dir)?;
        Ok(Player { file: file.into(), groups, device, dir, files: Cell::new(0) })
    }

    fn new_file(&self) -> PathBuf {
        self.dir.join(format!("{}.xml", self.files.replace(self.files.get() + 1)))
    }

    fn simulate(&self, input: &Path, events: &str) -> Result<Step> {
        let saved = self.new_file();
        let (input, output) = (input.to_string_lossy(), saved.to_string_lossy());
        let mut arguments = vec!["simulate", "--json", "--cib", &input, "--save", &output];
        arguments.extend(events.split_whitespace());
        let json = serde_json::from_str(&command::run(&arguments)?.stdout)?;
        Ok(Step { saved, json })
    }

    /// Plays each set of events on the result of the one before, from a cold start.
    fn play(&self, steps: &[&str]) -> Result<Step> {
        let start = self.simulate(&self.file, &format!("--node-up {NODES}"))?;
        steps.iter().try_fold(start, |step, events| self.simulate(&step.saved, events))
    }

    /// The running cluster after a change to its configuration.
    fn edited(&self, edit: impl FnOnce(&mut Cluster)) -> Result<PathBuf> {
        let mut cluster = read(&self.play(&[])?.saved)?;
        edit(&mut cluster);
        let file = self.new_file();
        std::fs::write(&file, cib::write(&cluster))?;
        Ok(file)
    }

    fn with_property(&self, name: &str, value: &str) -> Result<PathBuf> {
        self.edited(|cluster| set_value(&mut cluster.configuration.properties, name, value))
    }

    fn daemon(&self) -> &str {
        self.groups[0].members.last().map_or("", |daemon| &daemon.id)
    }

    /// The starts of a group's members from the given one on.
    fn starts(&self, group: usize, from: usize, node: &str) -> Vec<String> {
        self.groups[group].members[from..].iter().map(|member| format!("start {} {node}", member.id)).collect()
    }

    fn stops(&self, group: usize, from: usize, node: &str) -> Vec<String> {
        self.groups[group].members[from..].iter().rev().map(|member| format!("stop {} {node}", member.id)).collect()
    }

    /// The node of each group, or an empty name for a group that is stopped or split.
    fn homes(&self, step: &Step) -> Vec<String> {
        let home = |group: &Group| {
            let places: Vec<&Value> = group.members.iter().map(|member| &step.json["place"][&member.id]).collect();
            let is_whole = places.iter().all(|place| *place == places[0] && place[1].is_null());
            places[0][0].as_str().filter(|_| is_whole).unwrap_or_default().trim_end_matches(":S").to_string()
        };
        self.groups.iter().map(home).collect()
    }

    /// Checks what ran and in which order, apart from the fence device, and where the groups are afterwards.
    fn expect(&self, step: &Step, actions: &[Vec<String>], homes: [&str; 4]) -> Result<()> {
        let ran: Vec<String> = step.ran().into_iter().filter(|action| !action.contains(&self.device)).collect();
        ensure!(ran == actions.concat(), "expected the actions {:?}, but got {ran:?}", actions.concat());
        ensure!(self.homes(step) == homes, "expected the groups on {homes:?}, but got {:?}", self.homes(step));
        Ok(())
    }

    fn failed_stop(&self) -> String {
        format!("--op-fail {0}_monitor@node1=7 --op-fail {0}_stop_0@node1=1", self.daemon())
    }
}

impl Step {
    fn ran(&self) -> Vec<String> {
        let actions = self.json["actions"].as_array().into_iter().flatten().filter(|a| a["result"] != "not-run");
        let words = |action: &Value| ["action", "resource", "node"].map(|key| action[key].as_str().map(String::from));
        actions.map(|action| words(action).into_iter().flatten().collect::<Vec<_>>().join(" ")).collect()
    }

    fn expect_warning(&self, code: &str) -> Result<()> {
        let mut warnings = self.json["warnings"].as_array().into_iter().flatten();
        ensure!(warnings.any(|warning| warning["code"] == code), "the warning {code} is missing");
        Ok(())
    }
}

fn fence(node: &str) -> Vec<String> {
    vec![format!("fence {node}")]
}

const AT_HOME: [&str; 4] = ["node1", "node2", "node3", "node4"];
const FIRST_ON_SPARE: [&str; 4] = ["node5", "node2", "node3", "node4"];
const SECOND_ON_SPARE: [&str; 4] = ["node1", "node5", "node3", "node4"];

const SCENARIOS: [(&str, fn(&Player) -> Result<()>); 16] = [
    ("a cold start puts each group on its node and a fence device on all", |p| {
        let start = p.play(&[])?;
        ensure!(start.json["place"][&p.device].as_array().map(Vec::len) == Some(5), "a fence device is missing");
        let again = p.simulate(&start.saved, "--all-actions")?;
        p.expect(&again, &[], AT_HOME)
    }),
    ("a lost node is fenced, and then its group starts on the spare", |p| {
        let step = p.play(&["--node-fail node2"])?;
        ensure!(step.json["fence"][0] == "node2:reboot", "node2 is not rebooted");
        p.expect(&step, &[fence("node2"), p.starts(1, 0, "node5")], SECOND_ON_SPARE)
    }),
    ("a node that returns gets only its fence device", |p| {
        let step = p.play(&["--node-fail node2", "--node-up node2"])?;
        ensure!(step.ran() == [format!("start {} node2", p.device)], "the actions are {:?}", step.ran());
        p.expect(&step, &[], SECOND_ON_SPARE)
    }),
    ("a second loss moves only its own group, and doubles up one node", |p| {
        let step = p.play(&["--node-fail node2", "--node-fail node3"])?;
        let target = p.homes(&step).remove(2);
        ensure!(["node1", "node4", "node5"].contains(&&*target), "the third group is on `{target}`");
        p.expect(&step, &[fence("node3"), p.starts(2, 0, &target)], ["node1", "node5", &target, "node4"])?;
        // If the first node has returned in the meantime, it is the one without a service.
        let step = p.play(&["--node-fail node2", "--node-up node2", "--node-fail node3"])?;
        p.expect(&step, &[fence("node3"), p.starts(2, 0, "node2")], ["node1", "node5", "node2", "node4"])
    }),
    ("a third loss ends quorum, and nothing is recovered", |p| {
        let step = p.play(&["--node-fail node2", "--node-fail node3", "--node-fail node4"])?;
        ensure!(step.ran().is_empty(), "the actions are {:?}", step.ran());
        step.expect_warning("no-quorum")
    }),
    ("a daemon that has died restarts in place", |p| {
        let step = p.play(&[&format!("--op-fail {}_monitor@node1=7", p.daemon())])?;
        let last = p.groups[0].members.len() - 1;
        p.expect(&step, &[p.stops(0, last, "node1"), p.starts(0, last, "node1")], AT_HOME)
    }),
    ("a failed file system restarts in place with what follows it", |p| {
        let members = &p.groups[0].members;
        let disk = members.iter().position(|member| member.agent.kind == "Filesystem").context("no Filesystem")?;
        let step = p.play(&[&format!("--op-fail {}_monitor@node1=1", members[disk].id)])?;
        p.expect(&step, &[p.stops(0, disk, "node1"), p.starts(0, disk, "node1")], AT_HOME)
    }),
    ("after a failed stop the node is fenced, and the spare takes over", |p| {
        let step = p.play(&[&p.failed_stop(), ""])?;
        p.expect(&step, &[fence("node1"), p.starts(0, 0, "node5")], FIRST_ON_SPARE)
    }),
    ("standby moves the group to the spare in order", |p| {
        p.expect(&p.play(&["--standby node1"])?, &[p.stops(0, 0, "node1"), p.starts(0, 0, "node5")], FIRST_ON_SPARE)
    }),
    ("the end of standby moves nothing", |p| {
        p.expect(&p.play(&["--standby node1", "--unstandby node1"])?, &[], FIRST_ON_SPARE)
    }),
    ("target-role Stopped stops a group in reverse order", |p| {
        let step = p.play(&[&format!("--stop {}", p.groups[0].id)])?;
        p.expect(&step, &[p.stops(0, 0, "node1")], ["", "node2", "node3", "node4"])
    }),
    ("fencing without a device is refused, and recovers nothing", |p| {
        let file = p.edited(|Cluster { configuration, state }| {
            configuration.resources.retain(|resource| resource.ids().all(|id| id != p.device));
            state.nodes.iter_mut().for_each(|node| node.resources.retain(|history| history.id != p.device));
        })?;
        let code = command::run(&["verify", "--cib", &file.to_string_lossy()])?.code;
        ensure!(code == ha_cli::EXIT_INVALID, "verify exits with {code}");
        let step = p.simulate(&file, "--node-fail node2")?;
        p.expect(&step, &[], AT_HOME).and(step.expect_warning("no-fence-device"))
    }),
    ("in maintenance, monitors end and a failure is left alone", |p| {
        let events = format!("--all-actions --op-fail {}_monitor@node1=7", p.daemon());
        let ran = p.simulate(&p.with_property("maintenance-mode", "true")?, &events)?.ran();
        let ran: Vec<&String> = ran.iter().filter(|action| *action != "barrier").collect();
        if ran.is_empty() || ran.iter().any(|action| !action.starts_with("cancel ")) {
            bail!("the actions are {ran:?}");
        }
        Ok(())
    }),
    ("the loss of three nodes at once freezes the rest", |p| {
        let step = p.play(&["--node-fail node2,node3,node5"])?;
        p.expect(&step, &[], AT_HOME).and(step.expect_warning("no-quorum"))
    }),
    ("without fencing, a lost node's group is not started elsewhere", |p| {
        let step = p.simulate(&p.with_property("stonith-enabled", "false")?, "--node-fail node2")?;
        ensure!(step.ran().is_empty(), "the actions are {:?}", step.ran());
        step.expect_warning("unfenced-node")
    }),
    ("without fencing, a failed stop blocks the group where it is", |p| {
        let failed = p.simulate(&p.with_property("stonith-enabled", "false")?, &p.failed_stop())?;
        let step = p.simulate(&failed.saved, "")?;
        p.expect(&step, &[], AT_HOME).and(step.expect_warning("resource-blocked"))
    }),
];

#[test]
fn the_example_configuration_passes_every_scenario() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../package/examples/ha-cluster.xml");
    assert!(Failover { file }.run().unwrap());
}
