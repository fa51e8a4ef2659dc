//! The command `pstorage csi print-volumes`. It reads only the storage cluster, so it works after Kubernetes has been lost.

use crate::command::Names;
use crate::controller::claim_of;
use crate::plan::manifests::{Manifests, Recorded, to_yaml};
use crate::plan::names::{DIRECTORIES, Prefix, Storage};
use anyhow::Result;
use manage::{Cluster, ErrorKind};
use session::cluster::ClusterSpec;

#[derive(clap::Args)]
pub struct PrintVolumes {
    #[command(flatten)]
    names: Names,
    /// Print the PersistentVolumeClaims too. Their namespaces must exist when you apply them.
    #[arg(long)]
    claims: bool,
    /// The class of a volume whose own class has not been recorded.
    #[arg(long, value_name = "NAME", env = "PSTORAGE_CSI_STORAGE_CLASS", default_value = "pstorage")]
    storage_class: String,
    /// Print one List in JSON instead of YAML documents.
    #[arg(long)]
    json: bool,
}

impl PrintVolumes {
    pub fn run(&self, at: &ClusterSpec) -> Result<()> {
        let driver = self.names.driver_name.as_str();
        let manifests = Manifests { driver, default_class: &self.storage_class, has_claims: self.claims };
        let warn = |warning: &str| eprintln!("pstorage: warning: {warning}");
        let objects = manifests.objects(recorded_claims(&Cluster::new(at.clone()), &self.names.prefix, warn)?);
        if self.json {
            println!("{}", serde_json::json!({ "apiVersion": "v1", "kind": "List", "items": objects }));
        } else if objects.is_empty() {
            eprintln!("No volume or directory named {}* has a recorded claim.", self.names.prefix.start());
        } else {
            for object in &objects {
                println!("---");
                // This macro would escape a line break within its text.
                to_yaml(object, 0).lines().for_each(|line| println!("{line}"));
            }
        }
        Ok(())
    }
}

/// Returns the volumes and directories that have the record of a claim. `warn` learns of those that are left out.
pub fn recorded_claims(cluster: &Cluster, prefix: &Prefix, warn: impl Fn(&str)) -> Result<Vec<Recorded>> {
    let start = prefix.start();
    let volumes = cluster.volumes().states(&start)?.into_iter().map(|volume| (volume.name, volume.size));
    let directories = match cluster.files().subdirectories(DIRECTORIES, &start) {
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            warn(&format!("directories are left out, because this key cannot read /{DIRECTORIES}"));
            Vec::new()
        }
        result => result?,
    };
    let directories = directories.into_iter().map(|found| (Storage::Directory(&found.name).id(), found.quota));
    let mut all = Vec::new();
    for (id, size) in volumes.chain(directories) {
        let Some(storage) = prefix.storage(&id) else { continue };
        match claim_of(cluster, storage)? {
            Some(claim) => all.push(Recorded { id, size, claim }),
            None => warn(&format!(
                "`{id}` is left out, because it has no recorded claim; write a PersistentVolume with that volumeHandle"
            )),
        }
    }
    Ok(all)
}
