//! Checks what a passive eavesdropper can read. File names and contents are visible only in a cluster without a
//! password, and passwords and keys are never visible.

use super::capture::{Capture, Streams};
use super::fixture::{Fixture, PASSWORD};
use anyhow::{Context, Result, ensure};
use data_encoding::HEXLOWER;
use testkit::arguments::Arguments;
use trust::Key;

/// A file name, file content and second password that cannot occur in other traffic by accident.
const FILE: &str = "name-of-a-file-5b1e07";
const CONTENT: &str = "confidential-file-content-c4d2f;";
const SECOND_PASSWORD: &str = "second-secret-09be41";

pub(super) fn run(fx: &mut Fixture, _: &Arguments) -> Result<String> {
    // Start with an unencrypted cluster, to show that the capture does see readable data.
    let mut open = fx.another("open", 2)?;
    let capture = Capture::start(open.hosts.bridge())?;
    open.init_open_cluster()?;
    open.make_cs(1, "cs")?;
    open.wait_for_servers(1, 1, 1)?;
    generate_traffic(&mut open)?;
    let plain = capture.finish()?;
    ensure!(
        plain.contains(FILE.as_bytes()) && plain.contains(CONTENT.as_bytes()),
        "the capture missed the file name or content in unencrypted traffic"
    );
    drop(open);

    let capture = Capture::start(fx.hosts.bridge())?;
    fx.init_cluster(&[])?;
    fx.make_cs(1, "cs")?;
    fx.run_ok_with_input(2, &["auth-node", "-P"], PASSWORD)?;
    fx.wait_for_servers(1, 1, 1)?;
    let mut secrets = vec![fx.key(2)?, fx.key(1)?];
    generate_traffic(fx)?;
    // Neither a host's first service nor its second may ask for the password.
    fx.make_cs(2, "cs")?;
    fx.make_cs(2, "cs-second")?;
    fx.wait_for_servers(1, 1, 3)?;
    fx.run_ok_with_input(2, &["auth-node", "--change-password", "-P"], SECOND_PASSWORD)?;
    secrets.extend([fx.key(2)?, fx.key(1)?]);
    let founders = fx.initial_secrets()?;
    let sealed = capture.finish()?;
    ensure!(
        sealed.bytes() > plain.bytes() / 2,
        "captured too little: {} bytes, compared with {} without a password",
        sealed.bytes(),
        plain.bytes()
    );

    let mut hidden: Vec<(String, Vec<u8>)> = vec![];
    for text in [PASSWORD, SECOND_PASSWORD, FILE, CONTENT] {
        hidden.push((text.into(), text.into()));
    }
    for key in &secrets {
        hidden.push((format!("{key:?}"), seed(&private_key(key)?)?));
    }
    hidden.push(("the authority key".into(), seed(&founders.authority)?));
    hidden.push((
        "the password record".into(),
        founders.password.last_chunk::<32>().context("the password record is too short")?.to_vec(),
    ));
    for (what, bytes) in &hidden {
        ensure!(!is_readable(&sealed, bytes), "{what} can be read on the wire");
        ensure!(
            what == FILE || what == CONTENT || !is_readable(&plain, bytes),
            "{what} can be read without a password"
        );
    }
    Ok(format!(
        "none of {} passwords, keys, names and contents is readable in {} MiB of captured traffic; without a \
         password, names and contents are",
        hidden.len(),
        sealed.bytes() >> 20
    ))
}

fn is_readable(capture: &Streams, bytes: &[u8]) -> bool {
    let hex = HEXLOWER.encode(bytes);
    capture.contains(bytes) || capture.contains(hex.as_bytes())
}

/// Transfers files from the second host with `fs put` and through a mount.
fn generate_traffic(fx: &mut Fixture) -> Result<()> {
    let letter = fx.repo(2, "letter").display().to_string();
    std::fs::write(&letter, CONTENT.repeat(40_000))?;
    fx.run_ok(2, &["fs", "put", &letter, &format!("/{FILE}")])?;
    let mount_point = fx.mount(2)?.display().to_string();
    let script = format!(
        "cmp {letter} {mount_point}/{FILE} && cp {letter} {mount_point}/again && sync {mount_point}/again && umount {mount_point}"
    );
    fx.hosts.host(2).run_ok(&["sh", "-c", &script], super::fixture::TIMEOUT)?;
    Ok(())
}

/// Returns the private key as stored in the key file.
pub(super) fn private_key(key: &Key) -> Result<Vec<u8>> {
    let text = key.to_text("x");
    let hex = text.lines().find_map(|l| l.strip_prefix("private ")).context("the key file has no private key")?;
    Ok(HEXLOWER.decode(hex.as_bytes())?)
}
/// Extracts the 32-byte Ed25519 seed from data that contains a PKCS #8 key (RFC 8410, section 7).
fn seed(bytes: &[u8]) -> Result<Vec<u8>> {
    let at = bytes.windows(4).position(|w| w == [0x04, 0x22, 0x04, 0x20]).context("no PKCS #8 private key found")?;
    Ok(bytes.get(at + 4..at + 36).context("the private key is truncated")?.to_vec())
}
