//! `key`: creates scoped keys, and lists and revokes all keys.

use crate::Context;
use anyhow::{Context as _, Result};
use manage::access::{Rights, Scope};
use operations::{destructive, printed};
use overview::access;
use serde_json::json;
use session::bail_as;
use std::path::{Path, PathBuf};

/// Create keys that reach only some volumes and directories, and list or revoke any key.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage key create team-a --volumes 'team-a-*' --allow manage,snapshot
  pstorage key list
  pstorage key revoke team-a")]
pub struct Key {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create a scoped key, and write it to a file.
    #[command(after_help = "Examples:
  pstorage key create hypervisor1 --volumes 'vm-*'
  pstorage key create backup --volumes '*' --allow snapshot
  pstorage key create k8s --volumes 'k8s-*' --directories '/kubernetes/k8s-*'
  pstorage key create grafana --allow monitor --output -

The rights are:
  read      List the volumes, and read them and their snapshots.
  write     Also write them.
  snapshot  Read, and take, schedule and delete snapshots. Rolling back also needs write.
  manage    Write, and create, import, clone, resize, rename, attach and delete volumes.
  monitor   Read the status and the events of the whole cluster, which name all its volumes.

With --directories, read and write also apply to everything in the matching directories, which the key can mount as
pstorage://CLUSTER/PATH. It needs manage to create and remove these directories, and to set quotas and layouts.

To use the key, set PSTORAGE_KEY to its path, or install it as /etc/pstorage/clusters/CLUSTER/auth_digest.key with mode 600. It
cannot mount other directories, run an agent, serve iSCSI, or open a volume that has csnap snapshots.")]
    Create {
        /// The name under which it is listed and revoked. Defaults to `key-` and a random number.
        name: Option<String>,
        /// The names of its volumes, in which `*` stands for any text. Repeat the option, or separate patterns with commas.
        #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
        volumes: Vec<String>,
        /// The paths of its directories. In the last name of a path, `*` stands for any text. Repeat the option, or separate
        /// patterns with commas.
        #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
        directories: Vec<String>,
        /// Its rights, separated by commas.
        #[arg(long, value_name = "RIGHTS", default_value = "read,write")]
        allow: Rights,
        /// The new file, or `-` for standard output. Defaults to NAME.key.
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// List the keys of all hosts and programs.
    #[command(
        visible_alias = "ls",
        after_help = "Example:
  pstorage key list

A key that was obtained with the password is listed from its first use. Revoked keys are not listed."
    )]
    List,
    /// Make a key invalid, and close its connections.
    #[command(after_help = "Example:
  pstorage key revoke hypervisor1

Its gateways can no longer read or write. For a storage host, use `pstorage host remove`, which first moves its data.")]
    Revoke {
        name: String,
        /// Also revoke a key that is not listed, or that of a host with running servers, which can stop the cluster.
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

fn scope_of(volumes: &[String], directories: &[String], rights: Rights) -> Result<Scope> {
    let is_path = |pattern: &str| pattern.trim().starts_with('/');
    if let Some(pattern) = volumes.iter().find(|pattern| is_path(pattern)) {
        bail_as!(InvalidInput, "invalid pattern `{pattern}` of volume names; pass a path with --directories");
    }
    if let Some(pattern) = directories.iter().find(|pattern| !is_path(pattern)) {
        bail_as!(InvalidInput, "invalid directory pattern `{pattern}`: use the full path, which starts with `/`");
    }
    Ok(Scope { volumes: volumes.iter().chain(directories).map(|pattern| pattern.trim().into()).collect(), rights })
}

impl Key {
    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        let cluster = context.cluster();
        match &self.command {
            Command::Create { name, volumes, directories, allow, output } => {
                let name = name
                    .clone()
                    .map_or_else(|| host::random::nonzero_u64().map(|n| format!("key-{:08x}", n as u32)), Ok)?;
                let scope = scope_of(volumes, directories, *allow)?;
                self.create(context, &name, scope, &output.clone().unwrap_or_else(|| format!("{name}.key").into()))?;
            }
            Command::List => match cluster.keys().list()? {
                all if self.json => {
                    println!("{}", json!({ "keys": Vec::from_iter(all.iter().map(printed::access::key)) }))
                }
                all => access::table(&all).print(),
            },
            Command::Revoke { name, force, yes } => {
                destructive::access::key_revocation(name, *force).run(&cluster, *yes, |cluster| {
                    let keys = cluster.keys();
                    match force {
                        true => Ok(keys.revoke_any(name)?),
                        false => Ok(keys.check_revocation(name).and_then(|()| keys.revoke(name))?),
                    }
                })?;
                match self.json {
                    true => println!("{}", json!({ "name": name, "state": "revoked" })),
                    false => println!("The key `{name}` is revoked."),
                }
            }
        }
        Ok(())
    }

    fn create(&self, context: &Context<'_>, name: &str, scope: Scope, output: &Path) -> Result<()> {
        let (cluster, file) = (context.cluster(), Some(output).filter(|path| *path != "-"));
        if let Some(file) = file.filter(|file| file.symlink_metadata().is_ok()) {
            bail_as!(Exists, "`{}` exists already; remove it, or choose another file with --output", file.display());
        }
        let mut result = json!({
            "name": name, "volumes": Vec::from_iter(scope.volume_patterns()),
            "directories": Vec::from_iter(scope.directory_patterns()), "allow": scope.rights.names(), "file": file,
        });
        let key = cluster.keys().create(name, scope)?;
        let text = key.to_text(cluster.name()?);
        match file {
            Some(file) => {
                if let Err(e) = key.write(file, cluster.name()?) {
                    cluster.keys().revoke(name)?;
                    return Err(e)
                        .with_context(|| format!("failed to write `{}`, so the key was revoked", file.display()));
                } else if !self.json {
                    println!(
                        "Wrote the key `{name}` to {}. Keep it secret, and set PSTORAGE_KEY to its path.",
                        file.display()
                    );
                }
            }
            None if self.json => result["key"] = text.into(),
            None => terminal::output::write_raw(text.as_bytes()),
        }
        if self.json {
            println!("{result}");
        }
        Ok(())
    }
}
