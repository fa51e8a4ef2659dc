//! `volume import`, `export`, `send` and `receive`.

use super::Outcome;
use super::settings::{NewSettings, Settings};
use super::snapshot::EngineChoice;
use crate::observer::{Terminal, cluster};
use anyhow::{Result, ensure};
use manage::snapshots::{Received, Selection};
use manage::volumes::{ExportOptions, Exported, Format, ImportOptions, Imported};
use manage::{Cluster, ClusterSpec};
use operations::destructive;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use terminal::units;

/// Copy a disk image into a volume, which is created if it does not exist.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume import debian debian-12-genericcloud-amd64.qcow2
  pstorage -c mycl volume import old-server /dev/sdb --format raw
  pstorage -c mycl volume import app appliance.ova --member appliance-disk1.vmdk
  curl -fL https://example.org/disk.img.xz | pstorage -c mycl volume import vm1 -

The format is recognized by the image's content. Formats other than raw need qemu-img. Files packed with gzip, xz, lzma, zstd, bzip2,
zip or tar, and OVA files, are unpacked. Unless that yields a stream of raw data, it needs space in $TMPDIR or /var/tmp.

A truncated image is refused, and so is a file that is plainly not a disk. --format raw stores any input as it is; state it for a
disk that an untrusted guest has written. An image may read backing or extent files on this host only if its format is stated.

Holes and blocks of zeros take no space. The size is rounded up to a multiple of 512 bytes. A new volume appears only once it is
complete. An existing volume must not be attached. It keeps its old content until the new one is complete, so the cluster needs
space for both, and it grows if the image is larger. An encrypted volume stays encrypted, and --encrypt gives it a new key.")]
pub struct Import {
    name: String,
    /// The image file or block device, or - for standard input.
    file: PathBuf,
    /// The format of the image.
    #[arg(short, long, ignore_case = true)]
    format: Option<Format>,
    /// The file to import from an archive that has several disks.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    member: Option<String>,
    /// Refuse a volume that exists, instead of replacing its content.
    #[arg(long)]
    new: bool,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    settings: NewSettings,
}

/// Copy a volume into a disk image.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume export vm1 vm1.img
  pstorage -c mycl volume export vm1@monday vm1.qcow2
  pstorage -c mycl volume export vm1 - | zstd > vm1.img.zst

The disk in the image has the volume's size, and holes stay holes. An existing file is replaced only once the new one is complete.
The format follows the file's extension, and is raw otherwise. Formats other than raw need qemu-img. Export a snapshot of a
volume that is in use. The volume's limits apply to the export too. The image of an encrypted volume is plain text, so a new
file gets mode 600. A damaged volume or snapshot is exported with a warning, and on a terminal only after a question.")]
pub struct Export {
    name: String,
    /// The image file or block device, or - for standard output.
    file: PathBuf,
    /// The format of the image.
    #[arg(short, long, ignore_case = true)]
    format: Option<Format>,
    /// Do not ask before exporting damaged data. Without a terminal, the command never does.
    #[arg(short, long)]
    yes: bool,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
}

/// Write a snapshot to standard output, for `volume receive`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume send vm1@monday | ssh backup pstorage volume receive vm1
  pstorage -c mycl volume send --from vm1@monday vm1@tuesday | ssh backup pstorage volume receive vm1
  pstorage -c mycl volume send vm1@monday > vm1-monday.stream

Streams are compressed and checksummed. If one is interrupted, `volume receive` prints the option that resumes it. An encrypted
volume is sent as cipher text, so neither side needs its key. The stream of a damaged snapshot carries the mark to the receiver.")]
pub struct Send {
    #[arg(value_name = "VOLUME@NAME")]
    snapshot: String,
    /// Send only the blocks that were written since this snapshot, which the receiver must have. `@OLD` is enough.
    #[arg(long, value_name = "VOLUME@OLD")]
    from: Option<String>,
    /// Leave out what the receiver already has.
    #[arg(long, value_name = "OFFSET", value_parser = input::size::bytes, default_value_t = 0, hide_default_value = true)]
    resume: u64,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
}

/// Read a stream of `volume send` from standard input.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c backup volume receive vm1 < vm1-monday.stream

A full stream creates the volume. An incremental one needs a volume that is not attached, and whose content is that of the stream's
base. Either ends with a snapshot of the same name as the one that was sent. Until then the volume cannot be attached.
Several streams may follow each other. An incremental stream is refused if only the receiver's copy of its base is damaged.")]
pub struct Receive {
    name: String,
    #[command(flatten)]
    choice: EngineChoice,
    #[command(flatten)]
    settings: Settings,
}

fn is_stdout(path: &Path) -> bool {
    let stdout = rustix::fs::fstat(io::stdout()).map(|stat| (stat.st_dev, stat.st_ino));
    path == Path::new("-") || std::fs::metadata(path).is_ok_and(|file| stdout == Ok((file.dev(), file.ino())))
}

/// Returns standard output, for data.
fn open_stdout() -> Result<File> {
    ensure!(!io::stdout().is_terminal(), "standard output is a terminal; redirect it");
    terminal::output::mark_used();
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

pub fn import(at: &ClusterSpec, a: &Import) -> Result<Outcome> {
    // Each file from an archive stays open.
    host::open_files::raise_limit();
    let yes = a.settings.settings.yes;
    let cluster = Terminal::default().quiet(a.quiet).assuming_yes(yes).manage(at);
    let options = ImportOptions { format: a.format, member: a.member.clone(), must_be_new: a.new, is_untrusted: false };
    let settings = a.settings.parse()?;
    let import = |cluster: &Cluster| Ok(cluster.volumes().import(&a.name, &a.file, &options, &settings)?);
    let Imported { volume, image_size } = match a.new {
        true => import(&cluster)?,
        false => destructive::volumes::import(&a.name).run(&cluster, yes, import)?,
    };
    let (image, total) = (units::bytes(image_size), units::bytes(volume.size));
    Ok(Outcome::of(
        &volume,
        format!("Imported {image} from `{}` into volume `{}` of {total}.", a.file.display(), a.name),
    ))
}

pub fn export(at: &ClusterSpec, a: &Export, as_json: bool) -> Result<()> {
    let options = ExportOptions { format: a.format, open_stream: is_stdout(&a.file).then_some(&open_stdout) };
    let cluster = Terminal::default().quiet(a.quiet).assuming_yes(a.yes).manage(at);
    let Exported { volume: file, is_damaged } = cluster.volumes().export(&a.name, &a.file, &options)?;
    if options.open_stream.is_none() {
        let text = format!("Exported volume `{}` of {} to `{}`.", a.name, units::bytes(file.size), a.file.display());
        let mut outcome = Outcome::of(&file, text);
        outcome.json["damaged"] = is_damaged.into();
        outcome.print(as_json);
    }
    Ok(())
}

pub fn send(at: &ClusterSpec, a: &Send) -> Result<()> {
    let selection = Selection::parse(&a.snapshot, a.from.as_deref(), a.resume)?;
    terminal::output::mark_used();
    Ok(Terminal::default().quiet(a.quiet).manage(at).snapshots().send(&selection, open_stdout()?)?)
}

pub fn receive(at: &ClusterSpec, a: &Receive, as_json: bool) -> Result<()> {
    volume::check_name(&a.name)?;
    at.name()?;
    ensure!(!io::stdin().is_terminal(), "standard input is a terminal; pipe `pstorage volume send` into it");
    let print = |Received { volume, snapshot, is_damaged }| {
        let text = format!("Received snapshot `{}@{snapshot}` of {}.", a.name, units::bytes(volume.size));
        let mut outcome = Outcome::of(&volume, text);
        (outcome.json["snapshot"], outcome.json["damaged"]) = (snapshot.into(), is_damaged.into());
        outcome.print(as_json);
    };
    let settings = a.settings.parse()?;
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?).metadata()?;
    if input.is_file() && input.len() > 0 {
        cluster(at).snapshots().announce_stream(&a.name, input.len(), &settings)?;
    }
    Ok(cluster(at).snapshots().with_engine(a.choice.engine).receive(&a.name, io::stdin().lock(), &settings, print)?)
}
