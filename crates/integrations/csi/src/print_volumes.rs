//! The command `pstorage csi print-volumes`. It reads only the storage cluster, so it works after Kubernetes has been lost.

use crate::command::Names;
use crate::controller::claim_of;
use crate::plan::manifests::{Manifests, Recorded, to_yaml};
use crate::plan::names::{DIRECTORIES, Storage};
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
        let objects = manifests.objects(self.read(&Cluster::new(at.clone()))?);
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

    fn read(&self, cluster: &Cluster) -> Result<Vec<Recorded>> {
        let start = self.names.prefix.start();
        let volumes = cluster.volumes().states(&start)?.into_iter().map(|volume| (volume.name, volume.size));
        let directories = match cluster.files().subdirectories(DIRECTORIES, &start) {
            Err(e) if e.kind() == ErrorKind::PermissionDenied => {
                eprintln!("pstorage: warning: directories are left out, because this key cannot read /{DIRECTORIES}");
                Vec::new()
            }
            result => result?,
        };
        let directories = directories.into_iter().map(|found| (Storage::Directory(&found.name).id(), found.quota));
        let mut all = Vec::new();
        for (id, size) in volumes.chain(directories) {
            let Some(storage) = self.names.prefix.storage(&id) else { continue };
            match claim_of(cluster, storage)? {
                Some(claim) => all.push(Recorded { id, size, claim }),
                None => eprintln!(
                    "pstorage: warning: `{id}` is left out, because it has no recorded claim; write a PersistentVolume with that volumeHandle"
                ),
            }
        }
        Ok(all)
    }
}
