//! What somebody who listens can read: in a cluster without a password names and content, in one with a password neither, and in
//! none a password or a key.

use super::capture::{Capture, Heard};
use super::fixture::{Ground, PASSWORD};
use anyhow::{Context, Result, ensure};
use testkit::arguments::Arguments;
use trust::Key;

/// A name and a content that nothing else on the wire looks like.
const FILE: &str = "name-of-a-file-5b1e07";
const CONTENT: &str = "content-that-nobody-reads-c4d2;";
const SECOND: &str = "second-secret-09be41";

pub(super) fn play(g: &mut Ground, _: &Arguments) -> Result<String> {
    // First without: it shows that this way of listening hears what can be heard.
    let mut open = g.another("open", 2)?;
    let heard = Capture::begin(open.hosts.beside())?;
    open.found_open()?;
    open.make_cs(1, "cs")?;
    open.settle(1, 1, 1)?;
    work(&mut open)?;
    let plain = heard.end()?;
    ensure!(plain.has(FILE.as_bytes()) && plain.has(CONTENT.as_bytes()), "whoever listens hears nothing at all");
    drop(open);

    let heard = Capture::begin(g.hosts.beside())?;
    g.found(&[])?;
    g.make_cs(1, "cs")?;
    g.fed(2, &["auth-node", "-P"], PASSWORD)?;
    g.settle(1, 1, 1)?;
    let mut secrets = vec![g.key(2)?, g.key(1)?];
    work(g)?;
    // Neither the first nor a second service of a host asks for anything.
    g.make_cs(2, "cs")?;
    g.make_cs(2, "cs-second")?;
    g.settle(1, 1, 3)?;
    g.fed(2, &["auth-node", "--change-password", "-P"], SECOND)?;
    secrets.extend([g.key(2)?, g.key(1)?]);
    let founders = g.founders()?;
    let sealed = heard.end()?;
    ensure!(
        sealed.bytes() > plain.bytes() / 2,
        "{} bytes were heard, {} without a password",
        sealed.bytes(),
        plain.bytes()
    );

    let mut hidden: Vec<(String, Vec<u8>)> = vec![];
    for text in [PASSWORD, SECOND, FILE, CONTENT] {
        hidden.push((text.into(), text.into()));
    }
    for key in &secrets {
        hidden.push((format!("{key:?}"), seed(&private(key)?)?));
    }
    hidden.push(("the authority".into(), seed(&founders.authority)?));
    hidden.push((
        "the record of the password".into(),
        founders.password.last_chunk::<32>().context("a record")?.to_vec(),
    ));
    for (what, bytes) in &hidden {
        ensure!(!readable(&sealed, bytes), "{what} can be read on the wire");
        ensure!(what == FILE || what == CONTENT || !readable(&plain, bytes), "{what} can be read without a password");
    }
    Ok(format!(
        "{} passwords, keys, names and contents in {} MiB between hosts: none can be read; without a password names and content can",
        hidden.len(),
        sealed.bytes() >> 20
    ))
}

fn readable(heard: &Heard, bytes: &[u8]) -> bool {
    let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
    heard.has(bytes) || heard.has(hex.as_bytes())
}

/// Files by a command and by a mount, from the second host.
fn work(g: &mut Ground) -> Result<()> {
    let letter = g.repo(2, "letter").display().to_string();
    std::fs::write(&letter, CONTENT.repeat(40_000))?;
    g.says(2, &["fs", "put", &letter, &format!("/{FILE}")])?;
    let point = g.mount(2)?.display().to_string();
    let script =
        format!("cmp {letter} {point}/{FILE} && cp {letter} {point}/again && sync {point}/again && umount {point}");
    g.hosts.host(2).must(&["sh", "-c", &script], super::fixture::PATIENCE)?;
    Ok(())
}

/// The private half as it stands in the file of a key.
pub(super) fn private(key: &Key) -> Result<Vec<u8>> {
    let text = key.text("x");
    let hex = text.lines().find_map(|l| l.strip_prefix("private ")).context("a key without a private half")?;
    let pairs = hex.as_bytes().as_chunks::<2>().0;
    pairs.iter().map(|p| Ok(u8::from_str_radix(std::str::from_utf8(p)?, 16)?)).collect()
}
/// The 32 bytes that an Ed25519 key is made from, wherever it stands in PKCS #8 (RFC 8410, section 7).
fn seed(bytes: &[u8]) -> Result<Vec<u8>> {
    let at = bytes.windows(4).position(|w| w == [0x04, 0x22, 0x04, 0x20]).context("no private key")?;
    Ok(bytes.get(at + 4..at + 36).context("half a private key")?.to_vec())
}
