//! Runs the shell scripts in `scripts/` on hosts in namespaces.

use crate::fixture::{Fixture, program};
use anyhow::{Context, Result};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;
use testkit::hosts::{Operator, SpareDisk};

/// Hosts without a cluster, and the directory in which scripts leave their output.
pub struct Hosts {
    // The hosts stop before the device and the directory are removed.
    operator: Operator,
    spare: SpareDisk,
    fixture: Fixture,
}

impl Hosts {
    pub fn new(test: &str, count: usize) -> Result<Hosts> {
        let fixture = Fixture::new(test);
        fs::create_dir(fixture.path("out"))?;
        let mut operator = Operator::with_system_directories(program(), &fixture.path(""), count)?;
        let spare = SpareDisk::new(&mut operator, 1)?;
        Ok(Hosts { operator, spare, fixture })
    }

    /// Returns the path of a file in the scripts' directory `$OUT`.
    pub fn output(&self, name: &str) -> PathBuf {
        self.fixture.path("out").join(name)
    }

    /// Runs each section of a script on the host that its heading `## host N` names. `$SPARE` is an empty device of host 1.
    pub fn run(&mut self, name: &str) -> Result<()> {
        let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interface/scripts");
        let functions = fs::read_to_string(scripts.join("functions.sh"))?;
        let script = fs::read_to_string(scripts.join(name))?;
        for (index, section) in script.split("\n## host ").enumerate().skip(1) {
            let (host, commands) = section.split_once('\n').context("a section is empty")?;
            let file = self.output(&format!("{index}-{name}"));
            fs::write(&file, format!("{functions}{commands}"))?;
            let line = format!("OUT={:?} SPARE={} bash {file:?}", self.fixture.path("out"), self.spare.path);
            let started = Instant::now();
            self.operator.run_ok(host.parse()?, &line).with_context(|| format!("section {index} of {name}"))?;
            println!("section {index} of {name}: {:.1?}", started.elapsed());
        }
        Ok(())
    }

    /// Returns the JSON values that the scripts have kept, each with its source.
    pub fn values(&self) -> Result<Vec<(String, Value)>> {
        let text = fs::read_to_string(self.output("json"))?;
        let mut source = String::new();
        let mut values = Vec::new();
        for value in serde_json::Deserializer::from_str(&text).into_iter() {
            match value.with_context(|| format!("`{source}` has printed something other than JSON"))? {
                Value::String(name) => source = name,
                value => values.push((source.clone(), value)),
            }
        }
        Ok(values)
    }
}
