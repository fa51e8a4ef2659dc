//! `host memory`: shows and sets this host's memory budget. `init`, `join` and `disk add` report it in the same terms.

use crate::Context;
use anyhow::Result;
use host_setup::memory::{self, Budget, Plan, Sizing};
use serde_json::{Value, json};
use terminal::units::bytes;

pub fn run(context: &Context<'_>, budget: Option<Budget>, prints_json: bool) -> Result<()> {
    let before = memory::plan().ok();
    budget.into_iter().try_for_each(memory::set)?;
    let plan = memory::plan()?;
    plan.shortage().iter().for_each(|shortage| context.observer().warn(shortage));
    if budget.is_some() {
        memory::warn_of_metadata(|| memory::metadata_bytes(context.at), &plan, &*context.observer());
    }
    if prints_json {
        println!("{}", to_json(&plan));
        return Ok(());
    }
    print(&plan);
    if plan.setting == Budget::Off && plan.needed > plan.budget {
        println!("\nThe defaults may need {}. To reduce them, run `pstorage host memory auto`.", bytes(plan.needed));
    }
    if before.is_none_or(|before| before.limits != plan.limits) {
        println!("\n{WHEN_APPLIED}");
    }
    Ok(())
}

const WHEN_APPLIED: &str =
    "Chunk servers apply this within seconds. The NBD gateway and the metadata server apply it when they next start.";

/// Reports the limits that new disks have led to, unless they are the defaults.
pub fn print_after_new_disks(plan: &Plan) {
    if plan.sizing != Sizing::Defaults {
        print(plan);
    }
}

/// Prints lines in the format of the summary of `init`.
pub fn print(plan: &Plan) {
    let (limits, machine) = (&plan.limits, &plan.machine);
    let (budget, memory) = (bytes(plan.budget), bytes(machine.memory));
    match plan.sizing {
        _ if plan.setting == Budget::Off => {
            println!("  memory:      {memory}, with no budget; the caches have their default sizes")
        }
        Sizing::Defaults => {
            println!("  memory:      a budget of {budget} out of {memory}; the caches have their default sizes")
        }
        Sizing::Reduced => {
            println!("  memory:      a budget of {budget} out of {memory}; the caches are reduced to fit")
        }
        Sizing::TooSmall => println!("  memory:      a budget of {budget} out of {memory}, which is too small"),
    }
    let detail = |text: String| println!("{:15}{text}", "");
    if plan.sizing != Sizing::Defaults && machine.disks > 0 {
        let (caches, requests) = (bytes(limits.cache_bytes()), bytes(limits.request_bytes()));
        detail(format!("each chunk server: {caches} for caches, {requests} for requests"));
    }
    if plan.sizing != Sizing::Defaults && machine.role.has_gateway() {
        let threads =
            if limits.nbd_threads == 1 { "1 thread".into() } else { format!("up to {} threads", limits.nbd_threads) };
        detail(format!("NBD gateway: {} for requests, {threads}", bytes(limits.nbd_buffers)));
    }
    if let Some(limit) = limits.metadata {
        detail(format!("metadata: up to {}, unless mds.memory.limit is set", bytes(limit)));
    }
}

/// Sizes are in bytes.
pub fn to_json(plan: &Plan) -> Value {
    let (limits, machine) = (&plan.limits, &plan.machine);
    let gateway = json!({ "requests": limits.nbd_buffers, "max_threads": limits.nbd_threads });
    json!({
        "setting": plan.setting.to_string(), "sizing": plan.sizing, "total": machine.memory,
        "budget": (plan.setting != Budget::Off).then_some(plan.budget), "needed": plan.needed, "disks": machine.disks,
        "chunk_server": {
            "caches": limits.cache_bytes(), "read_cache": limits.caches.read, "map_cache": limits.caches.map,
            "requests": limits.request_bytes(),
        },
        "nbd_gateway": machine.role.has_gateway().then_some(gateway),
        "metadata_limit": machine.role.has_metadata_server().then(|| plan.metadata_limit()),
    })
}
