//! Seeded random clusters: primitives, groups and anonymous clones, all kinds of constraints without roles, and a state
//! with failures. The state is made up here, so a seed means the same cluster whatever the planner does.

mod constraints;
mod history;

use ha_policy::model::{
    Agent, AgentClass, AttributeSet, CloneSet, Cloned, Cluster, Configuration, Group, Millis, Node, OnFail, Operation,
    Primitive, Resource, Role, Tag, Task, Timestamp, set_value,
};

/// The time at which every random cluster is planned.
pub const NOW: Timestamp = Timestamp(1_900_000_000);
const MONITOR_INTERVAL: Millis = Millis::from_secs(10);

/// The choices that the generators of clusters make.
pub struct Rng(types::rng::Rng);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(types::rng::Rng::new(seed))
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.0.index(bound)
    }

    pub fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn sometimes_set(&mut self, chance: usize, sets: &mut Vec<AttributeSet>, name: &str, values: &[&str]) {
        if self.percent(chance) {
            set_value(sets, name, self.pick(values));
        }
    }
}

/// Whether a cluster may have settings that keep the planner from enforcing the constraints.
#[derive(Clone, Copy, PartialEq)]
pub enum Control {
    /// The cluster has quorum and fencing, and manages every resource.
    Full,
    /// Maintenance, unmanaged and blocked resources, lost quorum and disabled fencing occur as well.
    Partial,
}

pub fn cluster(seed: u64, control: Control) -> Cluster {
    let mut generator = Generator { rng: Rng::new(seed), control, all: Configuration::default() };
    generator.options();
    generator.nodes();
    generator.resources();
    let Generator { mut rng, all: mut configuration, .. } = generator;
    constraints::add(&mut rng, &mut configuration);
    let state = history::state(&mut rng, &configuration, control);
    Cluster { configuration, state }
}

struct Generator {
    rng: Rng,
    control: Control,
    all: Configuration,
}

impl Generator {
    /// The chance of a setting that takes control away from the planner.
    fn if_partial(&self, chance: usize) -> usize {
        if self.control == Control::Partial { chance } else { 0 }
    }

    fn options(&mut self) {
        let (no_fencing, maintenance) = (self.if_partial(30), self.if_partial(2));
        let Generator { rng, all, .. } = self;
        rng.sometimes_set(no_fencing, &mut all.properties, "stonith-enabled", &["false"]);
        rng.sometimes_set(maintenance, &mut all.properties, "maintenance-mode", &["true"]);
        rng.sometimes_set(10, &mut all.properties, "symmetric-cluster", &["false"]);
        rng.sometimes_set(60, &mut all.properties, "no-quorum-policy", &["stop", "freeze", "ignore"]);
        rng.sometimes_set(10, &mut all.properties, "stonith-action", &["off"]);
        rng.sometimes_set(10, &mut all.properties, "stop-orphan-resources", &["false"]);
        rng.sometimes_set(60, &mut all.resource_defaults, "resource-stickiness", &["1", "100", "200", "INFINITY"]);
        rng.sometimes_set(25, &mut all.resource_defaults, "migration-threshold", &["1", "2", "3"]);
        rng.sometimes_set(10, &mut all.resource_defaults, "failure-timeout", &["60s", "3600s"]);
    }

    fn nodes(&mut self) {
        let maintenance = self.if_partial(2);
        for number in 1..=2 + self.rng.below(5) {
            let mut node = Node::new(number.to_string(), format!("n{number}"));
            self.rng.sometimes_set(8, &mut node.attributes, "standby", &["on"]);
            self.rng.sometimes_set(maintenance, &mut node.attributes, "maintenance", &["true"]);
            self.rng.sometimes_set(80, &mut node.attributes, "rack", &["a", "b"]);
            self.rng.sometimes_set(70, &mut node.attributes, "speed", &["5", "20", "100"]);
            self.all.nodes.push(node);
        }
    }

    fn meta(&mut self) -> Vec<AttributeSet> {
        let mut meta = Vec::new();
        self.rng.sometimes_set(5, &mut meta, "target-role", &["Stopped"]);
        self.rng.sometimes_set(self.if_partial(3), &mut meta, "is-managed", &["false"]);
        self.rng.sometimes_set(10, &mut meta, "resource-stickiness", &["0", "10", "500"]);
        self.rng.sometimes_set(10, &mut meta, "priority", &["1", "10"]);
        meta
    }

    fn primitive(&mut self, id: String) -> Primitive {
        let mut primitive = Primitive { meta: self.meta(), ..Primitive::new(id, Agent::ocf("pacemaker", "Dummy")) };
        if self.rng.percent(70) {
            let mut monitor = Operation::new("", Task::Monitor, MONITOR_INTERVAL);
            let responses =
                [OnFail::Restart, OnFail::Stop, OnFail::Standby, OnFail::Fence, OnFail::Ignore, OnFail::Block];
            let responses = &responses[..if self.control == Control::Partial { 6 } else { 4 }];
            monitor.on_fail = self.rng.percent(25).then(|| self.rng.pick(responses));
            primitive.operations.push(monitor);
        }
        if self.rng.percent(5) {
            let monitor = Operation::new("", Task::Monitor, Millis::from_secs(30));
            primitive.operations.push(Operation { role: Some(Role::Stopped), ..monitor });
        }
        // The history has no parameters, so this is a changed definition.
        self.rng.sometimes_set(4, &mut primitive.parameters, "state", &["/run/state"]);
        primitive
    }

    fn resources(&mut self) {
        let device =
            Primitive::new("fence", Agent { class: AgentClass::Stonith, provider: None, kind: "fence_dummy".into() });
        self.all.resources.push(match self.rng.percent(30) {
            true => clone_of("fencing".into(), Vec::new(), device),
            false => Resource::Primitive(device),
        });
        if self.rng.percent(10) {
            let template = self.primitive("template".into());
            self.all.templates.push(template);
        }
        for number in 1..=2 + self.rng.below(7) {
            let resource = match self.rng.below(100) {
                0..60 => {
                    let template = self.all.templates.first().filter(|_| self.rng.percent(40)).map(|t| t.id.clone());
                    Resource::Primitive(Primitive { template, ..self.primitive(format!("p{number}")) })
                }
                60..85 => {
                    let members =
                        (0..2 + self.rng.below(3)).map(|m| self.primitive(format!("g{number}m{m}"))).collect();
                    Resource::Group(Group { id: format!("g{number}"), meta: self.meta(), members, ..Group::default() })
                }
                _ => {
                    let mut meta = self.meta();
                    self.rng.sometimes_set(40, &mut meta, "clone-max", &["1", "2", "3"]);
                    self.rng.sometimes_set(40, &mut meta, "interleave", &["true"]);
                    clone_of(format!("c{number}"), meta, self.primitive(format!("c{number}p")))
                }
            };
            self.all.resources.push(resource);
        }
        if self.rng.percent(10) {
            let members = self.all.resources[1..3].iter().map(|resource| resource.id().to_string()).collect();
            self.all.tags.push(Tag { id: "tag".into(), members });
        }
    }
}

fn clone_of(id: String, meta: Vec<AttributeSet>, child: Primitive) -> Resource {
    Resource::Clone(CloneSet { id, description: None, meta, parameters: Vec::new(), child: Cloned::Primitive(child) })
}
