//! The HA manager as a state machine. See `docs/internals/protocols/ha.md`.
//!
//! Every node runs a [`Manager`]. It follows the HA store in a [`View`], and its executor carries out the orders for the
//! node. On one node its controller also plans, and writes those orders. The caller drives it as a [`host::node::Node`],
//! does the [`Work`] that it returns, and stops all resources that it holds when it ends or the node's lease does.
#![forbid(unsafe_code)]

mod attributes;
pub mod autonomy;
pub mod builtin;
mod components;
mod controller;
pub mod documents;
mod executor;
pub mod health;
mod link;
mod manager;
mod situation;
pub mod status;
mod view;
pub mod work;

pub use controller::fits_into_plan;
pub use manager::{End, Manager, ManagerConfig};
pub use situation::{Situation, add_move};
pub use view::{Node, Parser, View, add_nodes};
pub use work::Work;

marks::switches! {
    /// The manager's safety rules. All are on in production; the simulation disables one at a time.
    HaRules {
    /// Nothing starts while a lost node is not known to have stopped it.
    starts_wait_for_fences,
    /// Resources that an open order concerns are not planned for.
    open_orders_are_awaited,
    /// An order that was planned under another configuration is refused.
    stale_orders_are_refused,
    /// The target of a live migration holds the resource before the source sends it.
    migrations_are_announced,
    /// An operation is recorded as held before it can make the resource active.
    holds_precede_starts,
    /// A manager that has reported itself idle begins no order until the store has a later report.
    idleness_ends_before_orders,
    }
}
