//! Reads the shell blocks of a page, with the comments that say how to run them, and compares their output.
//!
//! A block of the language `sh` is a script, and a `text` block directly after it is its output. In a `console` block, a
//! line that starts with `$ ` is a command, and the other lines are output. A command runs on host1, unless it ends with a
//! comment such as `# on host2 and host3`. These comments, which a reader does not see, apply to the next block:
//!
//! * `<!-- not run: REASON -->`
//! * `<!-- run until the output matches -->`, for a state that the cluster reaches by itself
//! * `<!-- run in the background -->`, for a command that does not exit
//!
//! `<!-- run: SCRIPT -->` runs a script at its place, for what the page only describes, or to check an effect.

use anyhow::{Context, Result, bail, ensure};

#[derive(Debug, Default, PartialEq)]
pub enum Mode {
    #[default]
    Once,
    UntilMatch,
    Background,
    NotRun,
}

#[derive(Debug, PartialEq)]
pub struct Script {
    pub hosts: Vec<usize>,
    pub text: String,
    /// The page shows an error message as the output.
    pub must_fail: bool,
}

#[derive(Debug, Default)]
pub struct Block {
    /// The number of its first line in the page.
    pub line: usize,
    pub mode: Mode,
    /// Whether it is a comment, which readers do not see.
    pub is_hidden: bool,
    pub scripts: Vec<Script>,
    pub output: Vec<String>,
}

pub fn parse(page: &str) -> Result<Vec<Block>> {
    let (mut blocks, mut mode, mut is_after_script) = (Vec::<Block>::new(), Mode::Once, false);
    let mut lines = page.lines().zip(1..);
    while let Some((text, line)) = lines.next() {
        let trimmed = text.trim_start();
        if let Some(language) = trimmed.strip_prefix("```") {
            // A block in a list is indented.
            let indent = &text[..text.len() - trimmed.len()];
            let body = lines.by_ref().map(|(text, _)| text.strip_prefix(indent).unwrap_or(text));
            let body = Vec::from_iter(body.take_while(|text| *text != "```"));
            let block = Block { line, mode: std::mem::take(&mut mode), ..Block::default() };
            match (language, blocks.last_mut()) {
                ("sh", _) => blocks.push(Block { scripts: scripts(&body), ..block }),
                ("console", _) => blocks.push(with_transcript(block, &body)?),
                ("" | "bash" | "shell", _) => bail!("line {line}: name the language `sh`, `console` or `text`"),
                _ if block.mode != Mode::Once => bail!("line {line}: the comment is not followed by a shell block"),
                ("text", Some(last)) if is_after_script => last.output.extend(body.iter().map(|text| text.to_string())),
                _ => {}
            }
            is_after_script = language == "sh";
        } else if let Some(start) = trimmed.strip_prefix("<!--") {
            let mut comment = start.to_owned();
            while !comment.ends_with("-->") {
                comment = comment + "\n" + lines.next().with_context(|| format!("line {line}: endless comment"))?.0;
            }
            match comment.trim_end_matches("-->").trim().split_once(':') {
                Some(("run", script)) => {
                    let scripts = scripts(&Vec::from_iter(script.trim().lines()));
                    blocks.push(Block { line, is_hidden: true, scripts, ..Block::default() });
                }
                Some(("not run", reason)) if !reason.is_empty() => mode = Mode::NotRun,
                None if comment == " run until the output matches -->" => mode = Mode::UntilMatch,
                None if comment == " run in the background -->" => mode = Mode::Background,
                _ => bail!("line {line}: unknown comment `<!--{comment}`"),
            }
            is_after_script = false;
        } else if !trimmed.is_empty() {
            ensure!(mode == Mode::Once, "line {line}: the comment is not followed by a shell block");
            is_after_script = false;
        }
    }
    Ok(blocks)
}

fn script(text: &str) -> Script {
    let comment = text.lines().next().and_then(|line| line.split_once("# on ")).map_or("", |(_, comment)| comment);
    let words = comment.split(|c: char| !c.is_alphanumeric());
    let hosts = Vec::from_iter(words.filter_map(|word| word.strip_prefix("host")?.parse().ok()));
    Script { hosts: if hosts.is_empty() { vec![1] } else { hosts }, text: text.into(), must_fail: false }
}

/// The lines share a shell, unless they name hosts.
fn scripts(lines: &[&str]) -> Vec<Script> {
    match lines.iter().any(|line| line.contains("# on host")) {
        true => lines.iter().map(|line| script(line)).collect(),
        false => vec![script(&lines.join("\n"))],
    }
}

/// Returns what follows the prompt. That is `$ `, or in the runbooks, which are only parsed, a host's name and `# `.
fn command_in(line: &str) -> Option<&str> {
    let (prompt, command) = line.split_once(' ')?;
    (prompt == "$" || prompt.strip_suffix('#').is_some_and(|host| host.starts_with('h'))).then_some(command)
}

fn with_transcript(mut block: Block, lines: &[&str]) -> Result<Block> {
    for line in lines {
        match (command_in(line), block.scripts.last_mut()) {
            (Some(command), _) => block.scripts.push(script(command)),
            (None, Some(last)) if last.text.ends_with('\\') => last.text += &format!("\n{line}"),
            (None, Some(last)) => {
                last.must_fail |= line.starts_with("pstorage: ") && !line.starts_with("pstorage: warning");
                block.output.push(line.to_string());
            }
            (None, None) => bail!("line {}: a `console` block must start with a prompt", block.line),
        }
    }
    Ok(block)
}

/// Returns the words of a line. Sizes, times, ids and addresses differ between runs, so any word with a digit is the same
/// as any other. So are the units of sizes, and the roles that an election decides.
fn words(line: &str) -> Vec<&str> {
    let general = |word| match word {
        _ if str::contains(word, |c: char| c.is_ascii_digit()) => "0",
        _ if ["B", "KiB", "MiB", "GiB", "TiB"].contains(&word.trim_end_matches([',', '.', ';'])) => "B",
        "(leader)" => "(follower)",
        _ => word.trim_end_matches([',', '}']),
    };
    let mut words = Vec::from_iter(line.split_whitespace().map(general));
    // Whether a noun and its verb are in the plural depends on the number before them.
    for index in 1..words.len() {
        if words[index - 1] == "0" {
            words[index] = words[index].strip_suffix('s').unwrap_or(words[index]);
        } else if index > 1 && words[index - 2] == "0" && words[index] == "is" {
            words[index] = "are";
        }
    }
    words
}

/// `...` in the expected words stands for any number of words.
fn is_match(expected: &[&str], actual: &[&str]) -> bool {
    match expected.split_first() {
        None => actual.is_empty(),
        Some((&"...", rest)) => (0..=actual.len()).any(|skipped| is_match(rest, &actual[skipped..])),
        Some((word, rest)) => actual.first() == Some(word) && is_match(rest, &actual[1..]),
    }
}

/// Returns the first of the expected lines that `output` lacks. The lines must be in order, and others may be between them.
pub fn missing_line<'a>(expected: &'a [String], output: &str) -> Option<&'a str> {
    let mut actual = output.lines().map(words);
    let mut expected = expected.iter().map(String::as_str).filter(|line| !["", "..."].contains(&line.trim()));
    expected.find(|line| !actual.any(|actual| is_match(&words(line), &actual)))
}

#[test]
fn blocks_are_read_with_their_comments() {
    let page = "<!-- run: mkdir a -->\n```sh\none  # on host2 and host3\ntwo\n```\n\n```text\nout\n```\n\
                <!-- not run: it needs a guest -->\n```console\n$ three \\\n  more\npstorage: no\n```\nText.\n```text\nfile\n```\n";
    let blocks = parse(page).unwrap();
    assert_eq!(Vec::from_iter(blocks.iter().map(|block| block.is_hidden)), [true, false, false]);
    assert_eq!(Vec::from_iter(blocks[1].scripts.iter().map(|script| &script.hosts[..])), [&[2, 3][..], &[1]]);
    assert_eq!((&blocks[1].mode, &blocks[1].output[..]), (&Mode::Once, &["out".to_owned()][..]));
    assert_eq!((&blocks[2].mode, blocks[2].output.len()), (&Mode::NotRun, 1));
    assert_eq!(blocks[2].scripts, [Script { hosts: vec![1], text: "three \\\n  more".into(), must_fail: true }]);
    for bad in ["<!-- not run: -->", "<!-- skip -->", "<!-- not run: why -->\nText.", "```\nls\n```"] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn output_may_differ_only_in_numbers_and_omissions() {
    let expected = ["NAME  USED", "...", "vm1   4.0 MiB ... ok"].map(String::from);
    assert_eq!(missing_line(&expected, "NAME USED\nother\nvm1 0 B a b ok\n"), None);
    assert_eq!(missing_line(&expected, "NAME USED FREE\nvm1 0 B ok\n"), Some("NAME  USED"));
    assert_eq!(missing_line(&expected, "vm1 0 B ok\nNAME USED\n"), Some("vm1   4.0 MiB ... ok"));
    let counts = ["2 chunks, 6 replicas".to_owned()];
    assert_eq!(missing_line(&counts, "1 chunk, 3 replicas\n"), None);
    assert_eq!(missing_line(&counts, "1 stripe, 3 replicas\n"), Some("2 chunks, 6 replicas"));
}
