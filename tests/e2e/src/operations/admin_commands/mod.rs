//! Story: what the commands of an operator bring about, seen by other means than their own output. Four hosts, a cluster with a
//! password, servers run as services.

mod monitoring;
mod revoke;
mod servers;

use anyhow::{Context, Result};
use testkit::arguments::Arguments;
use testkit::hosts::{Make, Operator};
use testkit::tools;
use testkit::work_dir::Stage;

/// It has a mount, and no server at first.
const USER: usize = 4;

const PARTS: [(&str, fn(&mut Operator) -> Result<String>); 7] = [
    ("stat", monitoring::stat),
    ("set-config", monitoring::set_config),
    ("make-report", monitoring::report),
    ("revoke", revoke::revoke),
    ("service", servers::service),
    ("auth-node", servers::auth),
    ("members", servers::members),
];

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS.map(|p| p.0))?;
    ["fio", "curl"].into_iter().try_for_each(|p| tools::package(p, p))?;
    let stage = Stage::set(a)?;
    let mut o = Operator::new(stage.dir(), USER, &Make::default())?;
    o.found()?;
    [1, USER].into_iter().try_for_each(|n| o.mount(n))?;
    let mut figures = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.wants(p.0)) {
        let figure = part(&mut o).context(name)?;
        println!("held    {figure}");
        figures.push(figure);
    }
    drop(o);
    stage.clear()?;
    Ok(figures.join("; "))
}

/// A script that prints a metric of the process with that port on its host.
fn metric(port: u16, name: &str) -> String {
    format!("curl -sf --noproxy '*' 127.0.0.1:{port}/metrics | sed -n 's/^pstorage_process_{name}.*}} //p'")
}
