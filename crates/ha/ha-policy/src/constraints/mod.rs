//! The second stage of planning: reduces the configured constraints to relations between resolved resources.

pub mod colocation;
pub mod location;
pub mod order;

use crate::cluster::Cluster;
use crate::ids::ResourceId;
use crate::plan::Warning;

pub struct Constraints<'a> {
    /// Sorted by resource.
    pub locations: Vec<location::Location<'a>>,
    pub colocations: colocation::Colocations<'a>,
    pub orders: order::Orders<'a>,
}

impl<'a> Constraints<'a> {
    pub fn new(cluster: &Cluster<'a>, warnings: &mut Vec<Warning>) -> Constraints<'a> {
        let mut locations = location::resolve(cluster);
        locations.sort_by_key(|location| location.resource);
        Constraints { locations, colocations: colocation::resolve(cluster, warnings), orders: order::resolve(cluster) }
    }

    /// The location constraints that name this resource.
    pub fn locations_of(&self, resource: ResourceId) -> impl Iterator<Item = &location::Location<'a>> {
        let start = self.locations.partition_point(|location| location.resource < resource);
        self.locations[start..].iter().take_while(move |location| location.resource == resource)
    }
}
