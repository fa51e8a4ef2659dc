//! Builds small clusters. Options are written as `name=value` pairs separated by spaces.

use ha_policy::model::*;
use ha_policy::scenario::Simulation;
use ha_policy::{Plan, Task as Step};

pub const NOW: Timestamp = Timestamp(1_900_000_000);
pub const MUST: i32 = 1_000_000;
pub const BOTH: [PlacementRules; 2] = [PlacementRules::Pacemaker, PlacementRules::Native];

pub fn options(text: &str) -> Vec<AttributeSet> {
    vec![AttributeSet::of(text.split_whitespace().map(|pair| pair.split_once('=').unwrap()))]
}

pub fn primitive(id: &str, meta: &str) -> Primitive {
    let monitor = Operation::new(format!("{id}-monitor"), Task::Monitor, Millis::from_secs(10));
    Primitive { meta: options(meta), operations: vec![monitor], ..Primitive::new(id, Agent::ocf("test", "Service")) }
}

pub struct Fixture(pub Simulation);

impl Fixture {
    /// The nodes are `n1`, `n2` and so on. A cloned fence device puts the same load on all of them.
    pub fn new(rules: PlacementRules, nodes: usize) -> Fixture {
        let mut fixture = Fixture(Simulation::new(Cluster::default(), NOW, Some(rules)));
        (1..=nodes).for_each(|node| fixture.0.node_up(&format!("n{node}")));
        fixture.0.set_quorum(true);
        fixture.clone_of("power", "").edit("power").agent =
            Agent { class: AgentClass::Stonith, provider: None, kind: "fence_test".into() };
        fixture
    }

    pub fn config(&mut self) -> &mut Configuration {
        &mut self.0.cluster.configuration
    }

    pub fn set(&mut self, properties: &str) -> &mut Self {
        self.config().properties.splice(0..0, options(properties));
        self
    }

    pub fn node(&mut self, name: &str) -> &mut Node {
        self.config().nodes.iter_mut().find(|node| node.name == name).unwrap()
    }

    pub fn attributes(&mut self, node: &str, text: &str) -> &mut Self {
        self.node(node).attributes.splice(0..0, options(text));
        self
    }

    pub fn add(&mut self, id: &str, meta: &str) -> &mut Self {
        self.config().resources.push(Resource::Primitive(primitive(id, meta)));
        self
    }

    pub fn group(&mut self, id: &str, members: &[&str]) -> &mut Self {
        let members = members.iter().map(|member| primitive(member, "")).collect();
        self.config().resources.push(Resource::Group(Group { id: id.into(), members, ..Group::default() }));
        self
    }

    /// The clone is called `ID-clone`.
    pub fn clone_of(&mut self, id: &str, meta: &str) -> &mut Self {
        let (child, meta) = (Cloned::Primitive(primitive(id, "")), options(meta));
        let clone = CloneSet { id: format!("{id}-clone"), description: None, meta, parameters: Vec::new(), child };
        self.config().resources.push(Resource::Clone(clone));
        self
    }

    pub fn edit(&mut self, id: &str) -> &mut Primitive {
        self.config().resources.iter_mut().flat_map(Resource::primitives_mut).find(|p| p.id == id).unwrap()
    }

    pub fn locate(&mut self, resource: &str, preference: Preference) -> &mut Self {
        let id = format!("{resource}-at-{}", self.config().locations.len());
        let subject = LocationSubject::Resource(resource.into());
        let location = Location { id, subject, role: None, preference, discovery: None, lifetime: Vec::new() };
        self.config().locations.push(location);
        self
    }

    pub fn prefer(&mut self, resource: &str, node: &str, score: i32) -> &mut Self {
        self.locate(resource, Preference::Node { node: node.into(), score: score.into() })
    }

    pub fn colocate(&mut self, dependent: &str, primary: &str, score: i32) -> &mut Self {
        self.colocate_with_role(dependent, primary, None, score)
    }

    pub fn colocate_with_role(&mut self, dependent: &str, primary: &str, role: Option<Role>, score: i32) -> &mut Self {
        let subject = ColocationSubject::Pair {
            dependent: dependent.into(),
            dependent_role: None,
            primary: primary.into(),
            primary_role: role,
            node_attribute: None,
        };
        self.colocation(&format!("{dependent}-with-{primary}"), subject, score)
    }

    pub fn colocation(&mut self, id: &str, subject: ColocationSubject, score: i32) -> &mut Self {
        let colocation =
            Colocation { id: id.into(), score: score.into(), subject, influence: None, lifetime: Vec::new() };
        self.config().colocations.push(colocation);
        self
    }

    pub fn order(&mut self, first: &str, then: &str) -> &mut Order {
        self.order_after(first, OrderAction::Start, then)
    }

    pub fn order_after(&mut self, first: &str, first_action: OrderAction, then: &str) -> &mut Order {
        self.ordering(OrderSubject::Pair {
            first: first.into(),
            first_action,
            then: then.into(),
            then_action: OrderAction::Start,
        })
    }

    pub fn ordering(&mut self, subject: OrderSubject) -> &mut Order {
        let orders = &mut self.config().orders;
        let (id, kind) = (format!("order-{}", orders.len()), OrderKind::Mandatory);
        orders.push(Order { id, kind, symmetrical: None, require_all: None, subject, lifetime: Vec::new() });
        orders.last_mut().unwrap()
    }

    /// `result` has the form `RESOURCE_OPERATION_INTERVAL@NODE=CODE`.
    pub fn fail(&mut self, result: &str) -> &mut Self {
        self.0.inject(&result.parse().unwrap()).unwrap();
        self
    }

    pub fn plan(&self) -> Plan {
        self.0.plan()
    }

    /// The starts, stops, promotions, demotions and migrations of the next plan, sorted.
    pub fn ops(&self) -> Vec<String> {
        self.plan().summary().ops
    }

    pub fn settle(&mut self) -> &mut Self {
        assert!(self.0.settle().is_settled());
        self
    }

    /// Settles, and lists `NODE:ROLE` for a resource.
    pub fn place(&mut self, resource: &str) -> String {
        self.settle().plan().summary().place.get(resource).map(|nodes| nodes.join(" ")).unwrap_or_default()
    }

    pub fn warnings(&self) -> Vec<&'static str> {
        self.plan().warnings.iter().map(|warning| warning.code()).collect()
    }
}

pub fn set(members: &[&str]) -> ResourceSet {
    ResourceSet::new("set", members.iter().map(|member| member.to_string()).collect())
}

/// The index of the action that is described by `text`.
pub fn find(plan: &Plan, text: &str) -> usize {
    let tasks: Vec<String> = plan.actions.iter().map(|action| action.task.to_string()).collect();
    tasks.iter().position(|task| task == text).unwrap_or_else(|| panic!("`{text}` is not among {tasks:#?}"))
}

/// Asserts that each action runs, and waits directly or indirectly for the one before it.
pub fn assert_sequence(plan: &Plan, texts: &[&str]) {
    for pair in texts.windows(2) {
        let (first, then) = (find(plan, pair[0]), find(plan, pair[1]));
        let mut awaited = vec![false; plan.actions.len()];
        awaited[then] = true;
        for index in (0..=then).rev() {
            if awaited[index] {
                plan.actions[index].after.iter().for_each(|&earlier| awaited[earlier] = true);
            }
        }
        assert!(
            awaited[first] && plan.actions[then].blocked.is_none(),
            "`{}` does not run after `{}`",
            pair[1],
            pair[0]
        );
    }
}

/// The runnable actions that do work, sorted.
pub fn work(plan: &Plan) -> Vec<String> {
    let tasks = plan.runnable().map(|action| &action.task).filter(|task| !matches!(task, Step::Barrier { .. }));
    let mut texts: Vec<String> = tasks.map(Step::to_string).collect();
    texts.sort();
    texts
}
