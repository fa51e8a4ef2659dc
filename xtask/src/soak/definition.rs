//! What a soak test consists of: a program, its arguments in the long and the short form, and its prerequisites.

use crate::setup;

/// The length of a run.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Form {
    Long,
    /// Has the same limits, but fewer rounds, seeds or parts, and less data.
    Short,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Program {
    /// A binary of the workspace: `sim`, `e2e`, `bench` or `ha-check`.
    Binary(&'static str),
    /// The `#[ignore]`d tests of a test program, from the build of `cargo xtask test`.
    Ignored(TestTarget),
    /// A test program that measures its own code, and therefore needs a release build.
    Optimised(TestTarget),
    Cargo,
    /// A Cargo command that takes the product from `PSTORAGE_BIN`, and would otherwise build its own.
    CargoWithProduct,
    /// Builds the API documentation, and fails on any warning.
    ApiDocs,
    /// The path of a bash script.
    Script(&'static str),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct TestTarget {
    pub package: &'static str,
    /// `None` for the unit tests of the library.
    pub name: Option<&'static str>,
}

/// A set of programs that must be installed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tools {
    EndToEnd,
    Dashboard,
    HaCheck,
    Kubernetes,
    KubernetesNodes,
    S3Servers,
}

impl Tools {
    /// Installs what is missing, and returns the problems.
    pub fn install(self) -> Vec<String> {
        match self {
            Tools::EndToEnd => setup::for_end_to_end(),
            Tools::Dashboard => setup::for_dashboard(),
            Tools::HaCheck => setup::for_ha_check(),
            Tools::Kubernetes => setup::for_kubernetes(),
            Tools::KubernetesNodes => setup::for_kubernetes_nodes(),
            Tools::S3Servers => setup::for_s3_servers(),
        }
    }
}

/// What a test needs of the machine, which decides what the release check runs beside it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Demand {
    /// It needs most of the memory or of the CPUs, or changes the kernel's state for all processes.
    WholeMachine,
    /// It keeps a CPU or the disk busy for much of its time.
    Heavy,
    /// It waits for much of its time, and needs about one CPU at most.
    Light,
    /// It only computes and has no time limits, so it can use the CPU time that others leave.
    SpareTime,
}

/// A soak test exits with a non-zero status if it finds a fault. A missed target for speed is no fault.
#[derive(Clone, Copy, Debug)]
pub struct Soak {
    pub name: &'static str,
    pub program: Program,
    pub demand: Demand,
    /// Whether it reports figures with `testkit::figure`, in both forms. `cargo xtask targets` runs these tests.
    pub is_measuring: bool,
    /// As in a shell, leading words of the form `NAME=VALUE` set environment variables.
    long: &'static str,
    short: &'static str,
    extra_tools: Option<Tools>,
    /// Text that the test must print in order to pass.
    pub required_output: Option<&'static str>,
    /// The environment variable that names an input which cannot be installed.
    pub required_variable: Option<&'static str>,
}

impl Soak {
    pub const fn new(name: &'static str, program: Program, args: &'static str) -> Soak {
        Soak {
            name,
            program,
            demand: Demand::Heavy,
            is_measuring: false,
            long: args,
            short: args,
            extra_tools: None,
            required_output: None,
            required_variable: None,
        }
    }
    pub const fn alone(self) -> Soak {
        Soak { demand: Demand::WholeMachine, ..self }
    }
    pub const fn measures(self) -> Soak {
        Soak { is_measuring: true, ..self }
    }
    pub const fn light(self) -> Soak {
        Soak { demand: Demand::Light, ..self }
    }
    pub const fn in_spare_time(self) -> Soak {
        Soak { demand: Demand::SpareTime, ..self }
    }
    /// Sets the arguments that replace those of the long form.
    pub const fn short(self, args: &'static str) -> Soak {
        Soak { short: args, ..self }
    }
    pub const fn installs(self, tools: Tools) -> Soak {
        Soak { extra_tools: Some(tools), ..self }
    }
    pub const fn prints(self, text: &'static str) -> Soak {
        Soak { required_output: Some(text), ..self }
    }
    pub const fn requires(self, variable: &'static str) -> Soak {
        Soak { required_variable: Some(variable), ..self }
    }

    pub fn group(&self) -> &'static str {
        match self.program {
            Program::Binary(name @ ("sim" | "e2e" | "bench")) => name,
            _ => "other",
        }
    }

    /// Returns whether the test starts the `pstorage` binary.
    pub fn runs_product(&self) -> bool {
        matches!(
            self.program,
            Program::Binary("e2e" | "bench")
                | Program::CargoWithProduct
                | Program::Ignored(TestTarget { package: "e2e" | "guest", .. })
        )
    }

    pub fn tools(&self) -> impl Iterator<Item = Tools> {
        self.runs_product().then_some(Tools::EndToEnd).into_iter().chain(self.extra_tools)
    }

    /// Returns the environment variables and the arguments, as they are written.
    pub fn words(&self, form: Form) -> &'static str {
        match form {
            Form::Long => self.long,
            Form::Short => self.short,
        }
    }

    /// Returns the environment variables and the arguments.
    pub fn invocation(&self, form: Form) -> (Vec<(&'static str, &'static str)>, Vec<&'static str>) {
        let mut words = self.words(form).split_whitespace().peekable();
        let is_assignment = |word: &&str| word.starts_with(|c: char| c.is_ascii_uppercase()) && word.contains('=');
        let variables = std::iter::from_fn(|| words.next_if(is_assignment)?.split_once('=')).collect();
        (variables, words.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leading_assignments_are_variables() {
        let soak = Soak::new("a", Program::Cargo, "x --options A=b").short("SEEDS=1..3 x");
        assert_eq!(soak.invocation(Form::Long), (vec![], vec!["x", "--options", "A=b"]));
        assert_eq!(soak.invocation(Form::Short), (vec![("SEEDS", "1..3")], vec!["x"]));
    }
}
