//! One host changes a file and another must see the change immediately. Covers appends, truncation, replacement by
//! rename, removal and re-creation, and O_DIRECT on one side.

use super::files::SharedFile;
use super::{Fixture, HOSTS, ROUNDS};
use anyhow::Result;
use testkit::arguments::Arguments;
use testkit::rng::Rng;

/// The file is truncated when it grows beyond this size.
const MAX_LEN: usize = 20_000;
const BLOCK: usize = 4096;
const BLOCKS: u64 = 16;

/// Returns the writing host and the reading host for a round, cycling through all pairs.
fn pair(round: u64) -> (usize, usize) {
    let writer = (round % HOSTS as u64) as usize;
    let other = (writer + 1 + (round / HOSTS as u64) as usize % (HOSTS - 1)) % HOSTS;
    (writer + 1, other + 1)
}

/// Appends, truncates, extends and overwrites on one host, and checks the content and size on another.
pub(super) fn grow(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let rng = Rng::from_parts(&[a.seed, 1]);
    let mut f = SharedFile::new(fixture, "grow");
    f.change(1, ": > $F")?;
    f.expected = Some(Vec::new());
    let rounds = a.rounds.unwrap_or(ROUNDS);
    for round in 0..rounds {
        let (writer, reader) = pair(round);
        let len = f.len();
        match rng.below(10) {
            _ if len > MAX_LEN => truncate(&mut f, writer, rng.below(3000) as usize)?,
            0 => truncate(&mut f, writer, rng.below(len as u64 + 1) as usize)?,
            1 => truncate(&mut f, writer, len + rng.below(9000) as usize)?,
            2 if len > 10 => {
                let at = rng.below(len as u64 - 10) as usize;
                f.change(writer, &format!("printf %08d {round} | dd of=$F bs=1 seek={at} conv=notrunc status=none"))?;
                f.update_model(at, format!("{round:08}").as_bytes());
            }
            _ => {
                let output = f.change(writer, "D=$(date +%FT%T.%N); echo \"$D\" >> $F; echo \"$D\"")?;
                f.update_model(len, &output);
            }
        }
        let len = f.len().to_string();
        match rng.below(4) {
            0 => f.check_output(reader, "stat -c %s $F", &len)?,
            1 => f.check_output(reader, "wc -c < $F", &len)?,
            _ => {}
        }
        f.check_content(reader, "cat $F")?;
    }
    Ok(format!("{rounds} changes, {} checks", f.tally.finish()?))
}
fn truncate(f: &mut SharedFile<'_>, host: usize, len: usize) -> Result<()> {
    f.change(host, &format!("truncate -s {len} $F"))?;
    f.expected.get_or_insert_default().resize(len, 0);
    Ok(())
}

/// Replaces the file by renaming another file over it.
pub(super) fn replace(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let mut f = SharedFile::new(fixture, "replace");
    let rounds = a.rounds.unwrap_or(ROUNDS);
    for round in 0..rounds {
        let (writer, reader) = pair(round);
        let lines = 1 + Rng::from_parts(&[a.seed, round]).below(400);
        let text = format!("round {round}\n").repeat(lines as usize);
        f.change(writer, &format!("yes 'round {round}' | head -n {lines} > $F.{writer}; mv $F.{writer} $F"))?;
        f.expected = Some(text.into_bytes());
        f.check_content(reader, "cat $F")?;
        let len = f.len().to_string();
        f.check_output(reader, "stat -c %s $F", &len)?;
    }
    Ok(format!("{rounds} replacements by rename, {} checks", f.tally.finish()?))
}

/// Removes the file and creates it again.
pub(super) fn recreate(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let mut f = SharedFile::new(fixture, "recreate");
    let rounds = a.rounds.unwrap_or(ROUNDS);
    for round in 0..rounds {
        let (writer, reader) = pair(round);
        if f.expected.take().is_some() {
            f.change(writer, "rm $F")?;
            f.check_content(reader, "cat $F")?;
        }
        // In every other round, the host that saw the file missing creates it.
        let maker = if round % 2 == 0 { writer } else { reader };
        let other = if round % 2 == 0 { reader } else { writer };
        f.change(maker, &format!("echo 'round {round}' > $F"))?;
        f.expected = Some(format!("round {round}\n").into_bytes());
        f.check_content(other, "cat $F")?;
        f.check_output(other, "ls -l $F | wc -l", "1")?;
    }
    Ok(format!("{rounds} re-creations, {} checks", f.tally.finish()?))
}

/// Writes blocks with O_DIRECT and reads them buffered, and vice versa.
pub(super) fn direct(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let rng = Rng::from_parts(&[a.seed, 2]);
    let mut f = SharedFile::new(fixture, "direct");
    f.change(1, &format!("truncate -s {} $F", BLOCKS as usize * BLOCK))?;
    f.expected = Some(vec![0; BLOCKS as usize * BLOCK]);
    let rounds = a.rounds.unwrap_or(ROUNDS);
    for round in 0..rounds {
        let (writer, reader) = pair(round);
        let at = rng.below(BLOCKS);
        let (out, inn) = if round % 2 == 0 { ("oflag=direct", "") } else { ("", "iflag=direct") };
        f.change(
            writer,
            &format!(
                "yes 'round {round:06}' | head -c {BLOCK} \
                 | dd of=$F bs={BLOCK} seek={at} conv=notrunc iflag=fullblock {out} status=none"
            ),
        )?;
        let mut block = format!("round {round:06}\n").repeat(BLOCK / 13 + 1).into_bytes();
        block.truncate(BLOCK);
        f.update_model(at as usize * BLOCK, &block);
        f.check_content(reader, &format!("dd if=$F bs={BLOCK} {inn} status=none"))?;
    }
    Ok(format!("{rounds} blocks with O_DIRECT on one side, {} checks", f.tally.finish()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_cover_every_pair_of_hosts() {
        let pairs: std::collections::BTreeSet<_> = (0..6).map(pair).collect();
        assert_eq!(pairs.len(), HOSTS * (HOSTS - 1));
        assert!(pairs.iter().all(|(a, b)| a != b));
    }
}
