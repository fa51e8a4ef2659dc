//! Tests a password-protected cluster: admission and rejection, tampering and eavesdropping, password changes under
//! load, the CPU cost of encryption, and password guessing.

mod capture;
mod connection_flood;
mod eavesdropping;
mod fixture;
mod leader_failure;
mod mitm;
mod overhead;
mod password_guessing;
mod rejections;
mod rotation;

use anyhow::{Context, Result};
use fixture::Ground;
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::work_dir::Stage;

/// The name of a part, the number of hosts that it needs, and the function that runs it and returns its result.
type Part = (&'static str, usize, fn(&mut Ground, &Arguments) -> Result<String>);
const PARTS: [Part; 6] = [
    ("rejections", 3, rejections::play),
    ("rotation", 4, rotation::play),
    ("leader-failure", 3, leader_failure::play),
    ("overhead", 0, overhead::play),
    ("eavesdropping", 2, eavesdropping::play),
    ("password-guessing", 3, password_guessing::play),
];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS.map(|p| p.0))?;
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let mut results = vec![];
    for (name, hosts, part) in PARTS.into_iter().filter(|p| a.wants(p.0)) {
        let mut fx = Ground::new(&work_dir.dir().join(name), hosts, &product)?;
        let result = part(&mut fx, a).with_context(|| format!("part {name}"))?;
        println!("ok      {name}: {result}");
        results.push(result);
    }
    work_dir.clear()?;
    Ok(results.join("; "))
}
