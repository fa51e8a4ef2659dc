//! Which servers keep their data on encrypted disks.

use crate::{Verdict, Warning};
use session::monitor::Snapshot;
use terminal::prometheus::{Metrics, label};
use types::plural;
use warning_codes::WarningCode;

/// The most servers of a kind that the warning names.
const NAMED_MAX: usize = 8;

/// The ids of the servers of one kind. One whose host has published nothing counts as plain.
#[derive(serde::Serialize)]
struct Servers {
    encrypted: Vec<u32>,
    plain: Vec<u32>,
}

#[derive(serde::Serialize)]
pub struct DiskEncryption {
    cs: Servers,
    mds: Servers,
}

impl Servers {
    fn of(all: impl Iterator<Item = u32>, is_encrypted: impl Fn(u32) -> bool) -> Servers {
        let (encrypted, plain) = all.partition(|id| is_encrypted(*id));
        Servers { encrypted, plain }
    }

    fn share(&self, kind: &str) -> String {
        format!("{} of {}", self.encrypted.len(), plural::count(self.encrypted.len() + self.plain.len(), kind))
    }

    fn name_plain(&self, kind: &str) -> Option<String> {
        let ids = Vec::from_iter(self.plain.iter().take(NAMED_MAX).map(u32::to_string)).join(", ");
        match self.plain.len() {
            0 => None,
            1 => Some(format!("{kind} {ids}")),
            2..=NAMED_MAX => Some(format!("{kind}s {ids}")),
            count => Some(format!("{kind}s {ids} and {} more", count - NAMED_MAX)),
        }
    }
}

impl DiskEncryption {
    pub fn of(Snapshot { report, disks, encrypted_mds, .. }: &Snapshot) -> DiskEncryption {
        let is_encrypted = |id| disks.get(&types::CsId(id)).is_some_and(|record| record.encrypted);
        DiskEncryption {
            cs: Servers::of(report.cs.iter().map(|server| server.id.0), is_encrypted),
            mds: Servers::of(report.mds.iter().map(|server| server.id.0), |id| {
                encrypted_mds.contains(&types::MdsId(id))
            }),
        }
    }

    /// Returns a summary, unless nothing is encrypted.
    pub fn line(&self) -> Option<String> {
        let is_used = !(self.cs.encrypted.is_empty() && self.mds.encrypted.is_empty());
        is_used.then(|| {
            format!("the disks of {} and {}", self.cs.share("chunk server"), self.mds.share("metadata server"))
        })
    }

    /// Warns of a mix, because any disk may get a replica of any data.
    pub(crate) fn evaluate(&self, verdict: &mut Verdict) {
        let plain = Vec::from_iter(
            self.cs.name_plain("chunk server").into_iter().chain(self.mds.name_plain("metadata server")),
        );
        if self.line().is_some() && !plain.is_empty() {
            verdict.warn(Warning::new(
                WarningCode::EncryptionMixed,
                format!(
                    "some disks are encrypted, but not those of {}; use `pstorage disk replace --encrypt` for a \
                 chunk server, and `pstorage host remove` and `join --encrypt` for a metadata server",
                    plain.join(" and ")
                ),
            ));
        }
    }

    pub(crate) fn add_metrics(&self, m: &mut Metrics) {
        let counts =
            [("cs", &self.cs), ("mds", &self.mds)].map(|(kind, all)| (label("kind", kind), all.encrypted.len() as f64));
        m.gauge("servers_encrypted", "Servers whose disks are known to be encrypted.", counts);
    }
}
