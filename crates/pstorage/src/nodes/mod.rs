//! Commands for host agents, and for the groups, locks and HA resources on them.

pub mod agent;
pub mod group;
pub mod ha;
pub mod lock;
pub mod node;
