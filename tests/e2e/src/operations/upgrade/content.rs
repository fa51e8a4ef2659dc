//! Fills a cluster with what an earlier release can store, and checks that it stays the same.

use super::services::Services;
use anyhow::{Result, ensure};
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, pattern};

const MIB: usize = 1 << 20;

/// Creates files of all kinds, and leaves a copy of the tree in `tree`.
const CREATE_FILES: &str = "mkdir -p tree/empty tree/deep/er
    for size in 0 1 2048 2049 70000 9000000; do head -c $size /dev/urandom >tree/$size; done
    for n in $(seq 200); do echo $n >tree/deep/er/$n; done
    ln tree/70000 tree/deep/link; ln -s ../1 tree/deep/symlink; mkfifo tree/fifo; echo text >'tree/ü @ x'
    truncate -s 20M tree/sparse; echo end >>tree/sparse
    chown 1234:5678 tree/2049; chmod 4750 tree/2049; touch -d '2001-02-03 04:05:06.789' tree/1
    setfattr -n user.colour -v blue tree/2048; setfacl -m u:1234:rw tree/1; setfacl -d -m g:5678:rx tree/deep
    cp -a tree $MOUNT/; pstorage set-attr -p /tree quota-bytes=1G quota-files=5000; sync -f $MOUNT";
/// Prints the content and the attributes of the files in the current directory.
const DESCRIBE_FILES: &str = "find . ! -type d -printf '%p %y %m %U %G %n %s %T@ %l\\n' -o -printf '%p %m\\n' | sort
    find . -type f -exec sha1sum {} + | sort; getfattr -d 2048; getfacl -n 1 deep";

/// The release that writes the content.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Release {
    Second,
    Third,
    Fourth,
}

pub struct Content {
    /// Each volume and snapshot, with its data.
    images: Vec<(&'static str, Vec<u8>)>,
    release: Release,
    services: Option<Services>,
}

impl Content {
    /// Needs a mount, and a gateway on `socket`.
    pub fn create(c: &mut ManualCluster, release: Release, mount: &str, socket: &str) -> Result<Content> {
        c.sh(&format!("MOUNT={mount}; {CREATE_FILES}; pstorage set-config cs.trash.hours=5"))?;
        let mut content = Content { images: Vec::new(), release, services: None };
        let plain = content.import(c, "plain", 1, "")?;
        c.sh("pstorage iscsi create -n target; pstorage iscsi lun-add -t target -l 3 --volume plain")?;
        // `snapshot-upgrade` has the snapshots of release 0.2, which need agents.
        if release >= Release::Third {
            c.sh("umask 077; mkdir etc/encryption-keys; openssl rand -hex 32 >etc/encryption-keys/default")?;
            let secret = content.import(c, "secret", 2, "--encrypt")?;
            let cold = content.import(c, "cold", 3, "")?;
            c.sh("for name in plain secret cold; do pstorage volume snapshot $name@one; done
                  pstorage volume clone plain@one clone; pstorage volume send -q secret@one >secret.stream
                  pstorage volume set cold --encoding 2+1 --yes; pstorage encode --volume cold --now --wait")?;
            content.images.extend([("plain@one", plain.clone()), ("secret@one", secret), ("cold@one", cold)]);
            content.images.push(("clone", plain));
            for (seed, name) in (4..).zip(["plain", "secret", "cold", "clone"]) {
                content.overwrite(c, socket, name, &pattern(seed, MIB + 512))?;
            }
        }
        if release >= Release::Fourth {
            content.services = Some(Services::create(c, mount)?);
        }
        c.ok("metadata backup metadata.backup").map(|_| content)
    }

    fn import(&mut self, c: &ManualCluster, name: &'static str, seed: u8, options: &str) -> Result<Vec<u8>> {
        let data = pattern(seed, 12 * MIB);
        std::fs::write(c.path("image"), &data)?;
        c.sh(&format!("pstorage volume import -q {name} image --format raw {options}"))?;
        self.images.push((name, data.clone()));
        Ok(data)
    }

    /// Writes `data` to the volume, at an offset that is not aligned to a block.
    pub fn overwrite(&mut self, c: &ManualCluster, socket: &str, volume: &str, data: &[u8]) -> Result<()> {
        let offset = 3 * MIB + 512;
        NbdClient::connect(&c.path(socket), volume)?.run(Request::Write { offset: offset as u64, data, fua: true })?;
        let images = self.images.iter_mut().filter(|(name, _)| *name == volume);
        images.for_each(|(_, image)| image[offset..][..data.len()].copy_from_slice(data));
        Ok(())
    }

    /// Reads everything through a mount and a gateway.
    pub fn verify(&self, c: &ManualCluster, mount: &str, socket: &str) -> Result<()> {
        verify_files(c, &format!("{mount}/tree"))?;
        for (name, image) in &self.images {
            let read = Request::Read { offset: 0, length: image.len() as u32 };
            ensure!(NbdClient::connect(&c.path(socket), name)?.run(read)? == *image, "`{name}` differs on {socket}");
        }
        Ok(())
    }

    /// Checks the settings, the target, and the files that the earlier release has written outside the cluster.
    pub fn verify_records(&mut self, c: &mut ManualCluster) -> Result<()> {
        for (command, text) in [
            ("config get cs.trash.hours", "5"),
            ("attr get -p /tree --json", "5000"),
            ("iscsi list -t target", "plain"),
            ("event list", "cs.trash.hours was changed to 5"),
        ] {
            let output = c.ok(command)?;
            ensure!(output.contains(text), "`{command}` does not print `{text}`: {output}");
        }
        c.ok("metadata verify metadata.backup")?;
        if self.release >= Release::Third {
            c.sh(
                "pstorage volume receive received <secret.stream; pstorage volume export -q received@one received.img
                  pstorage volume export -q secret@one secret.img; cmp secret.img received.img",
            )?;
        }
        if let Some(services) = &mut self.services {
            services.verify(c)?;
        }
        c.ok("scrub /").map(drop)
    }
}

/// Compares a directory with the files that [`Content::create`] has stored.
pub fn verify_files(c: &ManualCluster, dir: &str) -> Result<()> {
    let describe = |dir, output| format!("(cd {dir}; {DESCRIBE_FILES}) >{output}");
    c.sh(&format!("{}; {}; diff expected found", describe("tree", "expected"), describe(dir, "found"))).map(drop)
}
