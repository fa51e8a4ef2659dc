//! The disks that are measured, and the steps that prepare each of them.

/// Every volume has at most one snapshot, which has this name.
pub const SNAPSHOT: &str = "base";

/// A step before a measurement, on the named volume.
#[derive(Clone, Copy)]
pub enum Step {
    /// Declares that no later step uses the existing volumes.
    Retire,
    Create(&'static str),
    Fill(&'static str),
    /// Writes the first half.
    FillHalf(&'static str),
    /// Runs the load without measuring it.
    Write(&'static str),
    Snapshot(&'static str),
    /// Clones the snapshot of `from`.
    Clone {
        from: &'static str,
        to: &'static str,
    },
}

/// One measured pass of the load.
pub struct Row {
    /// Follows the size of the volume in the tables.
    label: &'static str,
    pub steps: &'static [Step],
    pub volume: &'static str,
}

/// In the order of measurement, because a row continues from those before it. The first row is the reference.
pub const ROWS: [Row; 8] = [
    Row { label: "fully written", steps: &[Step::Create("full"), Step::Fill("full")], volume: "full" },
    Row { label: "fully written, after a snapshot", steps: &[Step::Snapshot("full")], volume: "full" },
    Row { label: "new clone of that snapshot", steps: &[Step::Clone { from: "full", to: "clone" }], volume: "clone" },
    Row { label: "empty, first pass", steps: &[Step::Retire, Step::Create("thin")], volume: "thin" },
    Row { label: "empty, second pass", steps: &[], volume: "thin" },
    Row { label: "empty, third pass", steps: &[], volume: "thin" },
    Row { label: "empty", steps: &[Step::Retire, Step::Create("large")], volume: "large" },
    Row {
        label: "thin clone with a snapshot",
        steps: &[
            Step::Retire,
            Step::Create("template"),
            Step::FillHalf("template"),
            Step::Snapshot("template"),
            Step::Clone { from: "template", to: "guest" },
            Step::Write("guest"),
            Step::Snapshot("guest"),
        ],
        volume: "guest",
    },
];

/// Returns the size of a volume in MiB, if the usual size is `mib`.
pub fn size_of_volume(volume: &str, mib: u64) -> u64 {
    if volume == "large" { 100 * mib } else { mib }
}

impl Row {
    pub fn title(&self, mib: u64) -> String {
        match size_of_volume(self.volume, mib) {
            mib if mib % 1024 == 0 => format!("{} GiB, {}", mib / 1024, self.label),
            mib => format!("{mib} MiB, {}", self.label),
        }
    }
}
