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
use fixture::Fixture;
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// The name of a part, the number of hosts that it needs, and the function that runs it and returns its result.
type Part = (&'static str, usize, fn(&mut Fixture, &Arguments) -> Result<String>);
const PARTS: [Part; 6] = [
    ("rejections", 3, rejections::run),
    ("rotation", 4, rotation::run),
    ("leader-failure", 3, leader_failure::run),
    ("overhead", 0, overhead::run),
    ("eavesdropping", 2, eavesdropping::run),
    ("password-guessing", 3, password_guessing::run),
];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut results = vec![];
    for (name, hosts, part) in PARTS.into_iter().filter(|p| a.is_selected(p.0)) {
        let mut fx = Fixture::new(&work_dir.dir().join(name), hosts, &product)?;
        let result = part(&mut fx, a).with_context(|| format!("part {name}"))?;
        println!("ok      {name}: {result}");
        results.push(result);
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}
