//! Runs administrative commands and verifies their effects independently of their own output. Uses four hosts and a
//! password-protected cluster whose servers run as services.

mod monitoring;
mod revoke;
mod servers;

use anyhow::{Context, Result};
use testkit::arguments::Arguments;
use testkit::hosts::{Make, Operator};
use testkit::tools;
use testkit::work_dir::Stage;

/// A host that has a mount and initially no server.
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

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS.map(|p| p.0))?;
    ["fio", "curl"].into_iter().try_for_each(|p| tools::package(p, p))?;
    let work_dir = Stage::set(a)?;
    let mut o = Operator::new(work_dir.dir(), USER, &Make::default())?;
    o.found()?;
    [1, USER].into_iter().try_for_each(|n| o.mount(n))?;
    let mut results = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.wants(p.0)) {
        let result = part(&mut o).context(name)?;
        println!("ok      {result}");
        results.push(result);
    }
    drop(o);
    work_dir.clear()?;
    Ok(results.join("; "))
}

/// Returns a script that prints one metric of the local process listening on `port`.
fn metric(port: u16, name: &str) -> String {
    format!("curl -sf --noproxy '*' 127.0.0.1:{port}/metrics | sed -n 's/^pstorage_process_{name}.*}} //p'")
}
