//! Colocation constraints, sets and groups, reduced to pairs of a dependent and a primary.

use crate::cluster::Cluster;
use crate::cluster::tree::Kind;
use crate::ids::{ColocationId, IdVec, ResourceId};
use crate::model::{self, ColocationSubject, ResourceSet, Role, Score, SetOrdering};
use crate::plan::Warning;
use std::cmp::Reverse;

pub struct Colocation<'a> {
    /// The ID of the constraint, or of the group that implies it.
    pub id: &'a str,
    pub dependent: ResourceId,
    pub primary: ResourceId,
    /// `None` stands for any active role.
    pub dependent_role: Option<Role>,
    pub primary_role: Option<Role>,
    pub score: Score,
    /// `None` stands for the node itself.
    pub attribute: Option<&'a str>,
    /// Whether the dependent's preferences may move an active primary.
    pub influence: bool,
}

/// The colocations of one resource, each list with the most important partner first.
#[derive(Clone, Default)]
pub struct Ties {
    pub primaries: Vec<ColocationId>,
    pub dependents: Vec<ColocationId>,
}

impl Ties {
    /// Restores the order of both lists.
    pub fn sort(&mut self, cluster: &Cluster, all: &IdVec<ColocationId, Colocation>) {
        let importance = |id: ResourceId| {
            let resource = &cluster.tree[id];
            let size = (resource.is_promotable(), resource.is_clone(), resource.is_group());
            (Reverse((resource.meta.priority, size)), resource.name)
        };
        self.primaries.sort_by_key(|&id| importance(all[id].primary));
        self.dependents.sort_by_key(|&id| importance(all[id].dependent));
    }
}

pub struct Colocations<'a> {
    pub all: IdVec<ColocationId, Colocation<'a>>,
    pub ties: IdVec<ResourceId, Ties>,
}

pub fn resolve<'a>(cluster: &Cluster<'a>, warnings: &mut Vec<Warning>) -> Colocations<'a> {
    let tree = &cluster.tree;
    let mut all = IdVec::default();
    for constraint in cluster.config.colocations.iter().filter(|c| cluster.scope().is_alive(&c.lifetime)) {
        for pair in pairs(constraint).into_iter().filter(|pair| pair.score != Score::ZERO) {
            let find = |(name, _): Member| tree.find_for_constraint(name);
            let Some((dependent, primary)) = find(pair.dependent).zip(find(pair.primary)) else { continue };
            if tree[dependent].top == primary || tree[primary].top == dependent || dependent == primary {
                warnings.push(Warning::ConstraintIgnored { constraint: constraint.id.clone() });
                continue;
            }
            let specific = |(_, role): Member| role.filter(|&role| role != Role::Started);
            all.push(Colocation {
                id: &constraint.id,
                dependent,
                primary,
                dependent_role: specific(pair.dependent),
                primary_role: specific(pair.primary),
                score: pair.score,
                attribute: pair.attribute.filter(|&attribute| attribute != "#uname"),
                influence: constraint.influence.unwrap_or(tree[dependent].meta.critical),
            });
        }
    }
    for group in tree.all.values().filter(|group| matches!(group.kind, Kind::Group { colocated: true, .. })) {
        for (&primary, &dependent) in group.children.iter().zip(group.children.iter().skip(1)) {
            all.push(Colocation {
                id: group.name,
                dependent,
                primary,
                dependent_role: None,
                primary_role: None,
                score: Score::INFINITY,
                attribute: None,
                influence: tree[dependent].meta.critical,
            });
        }
    }

    let mut ties = IdVec::filled(Ties::default(), tree.all.len());
    for id in all.ids().rev() {
        let colocation: &Colocation = &all[id];
        ties[colocation.dependent].primaries.push(id);
        ties[colocation.primary].dependents.push(id);
    }
    ties.values_mut().for_each(|ties| ties.sort(cluster, &all));
    Colocations { all, ties }
}

type Member<'a> = (&'a str, Option<Role>);

struct Pair<'a> {
    dependent: Member<'a>,
    primary: Member<'a>,
    score: Score,
    attribute: Option<&'a str>,
}

fn pairs(constraint: &model::Colocation) -> Vec<Pair<'_>> {
    let score = constraint.score;
    let sets = match &constraint.subject {
        ColocationSubject::Pair { dependent, dependent_role, primary, primary_role, node_attribute } => {
            let (dependent, primary) = ((&**dependent, *dependent_role), (&**primary, *primary_role));
            return vec![Pair { dependent, primary, score, attribute: node_attribute.as_deref() }];
        }
        ColocationSubject::Sets(sets) => sets,
    };
    let mut pairs = Vec::new();
    for set in sets.iter().filter(|set| set.sequential) {
        let score = set.score.unwrap_or(score);
        let pair = |dependent, primary| Pair { dependent, primary, score, attribute: None };
        for (index, (earlier, later)) in members(set).zip(members(set).skip(1)).enumerate() {
            if score.is_negative() {
                // Being apart is not transitive, so each member must avoid all earlier ones.
                pairs.extend(members(set).take(index + 1).map(|earlier| pair(later, earlier)));
            } else {
                pairs.push(if set.ordering == SetOrdering::Group {
                    pair(later, earlier)
                } else {
                    pair(earlier, later)
                });
            }
        }
    }
    // Each set depends on the next. In a sequential set, the members at the ends stand for the others.
    let involved = |set: &ResourceSet| if set.sequential { 1 } else { set.resources.len() };
    for (dependents, primaries) in sets.iter().zip(sets.iter().skip(1)) {
        for dependent in members(dependents).take(involved(dependents)) {
            let primaries = members(primaries).rev().take(involved(primaries));
            pairs.extend(primaries.map(|primary| Pair { dependent, primary, score, attribute: None }));
        }
    }
    pairs
}

fn members(set: &ResourceSet) -> impl DoubleEndedIterator<Item = Member<'_>> {
    set.resources.iter().map(|name| (name.as_str(), set.role))
}
