//! Story: a cluster with a password. Who gets in and who does not, what somebody in between can do and read, what a change of the
//! password costs those who work, what protection costs, and how far guessing gets.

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

/// A part by its name, and the hosts that it needs: returns its figure.
type Part = (&'static str, usize, fn(&mut Ground, &Arguments) -> Result<String>);
const PARTS: [Part; 6] = [
    ("refusals", 3, rejections::play),
    ("change", 4, rotation::play),
    ("dies", 3, leader_failure::play),
    ("cost", 0, overhead::play),
    ("wire", 2, eavesdropping::play),
    ("guess", 3, password_guessing::play),
];

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS.map(|p| p.0))?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let mut figures = vec![];
    for (name, hosts, play) in PARTS.into_iter().filter(|p| a.wants(p.0)) {
        let mut g = Ground::new(&stage.dir().join(name), hosts, &product)?;
        let figure = play(&mut g, a).with_context(|| format!("part {name}"))?;
        println!("held    {name}: {figure}");
        figures.push(figure);
    }
    stage.clear()?;
    Ok(figures.join("; "))
}
