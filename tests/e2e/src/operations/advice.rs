//! Reads the text of `pstorage status` as an operator does who knows nothing about pstorage.

/// Commands that `status` offers on a condition, such as "if the host is lost".
const CONDITIONAL: [&str; 13] = [
    "cs remove",
    "disk add",
    "disk remove",
    "disk replace",
    "host remove",
    "key revoke",
    "mds remove",
    "metadata accept-loss",
    "metadata continue",
    "metadata recover",
    "node remove",
    "token create",
    "upgrade finalize",
];

/// Returns the warnings. Each starts with its code in brackets.
pub fn warnings(status: &str) -> Vec<String> {
    let Some((_, rest)) = status.split_once("  next:") else { return Vec::new() };
    let mut all: Vec<String> = Vec::new();
    for line in rest.lines().take_while(|line| line.starts_with("    ")).map(str::trim) {
        match all.last_mut() {
            _ if line.starts_with('[') => all.push(line.into()),
            Some(last) => *last += &format!(" {line}"),
            None => {}
        }
    }
    all
}

/// Returns the code of each warning, with its brackets.
pub fn codes(warnings: &[String]) -> Vec<String> {
    warnings.iter().filter_map(|warning| warning.split(' ').next()).map(String::from).collect()
}

/// Returns each command, and the host if the text continues with "on HOST".
pub fn commands(warning: &str) -> Vec<(&str, Option<&str>)> {
    let parts = Vec::from_iter(warning.split('`').skip(1));
    let is_command = |text: &str| ["pstorage ", "service ", "systemctl "].iter().any(|start| text.starts_with(start));
    let (mut found, mut host) = (Vec::new(), None);
    // In "`A` and `B` on HOST", the host is that of both commands.
    for [text, rest] in parts.as_chunks().0.iter().rev() {
        if *rest != " and " {
            host = rest
                .strip_prefix(" on ")
                .and_then(|on| on.split([' ', ',']).next())
                .map(|name| name.trim_end_matches('.'));
        }
        if is_command(text) {
            found.insert(0, (*text, host));
        }
    }
    found
}

pub fn has_words(text: &str, words: &str) -> bool {
    format!(" {text} ").contains(&format!(" {words} "))
}

/// Whether a command can be run as it is printed, apart from its `PATH`. `conditions` lists the [conditional](CONDITIONAL)
/// commands whose condition holds.
pub fn is_applicable(command: &str, conditions: &[&str]) -> bool {
    let is_unknown = |word: &str| word != "PATH" && word.chars().all(|c| c.is_ascii_uppercase());
    let lacks_condition = |words: &&str| has_words(command, words) && !conditions.contains(words);
    !command.split(' ').any(is_unknown) && !CONDITIONAL.iter().any(lacks_condition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_taken_from_the_warnings_only() {
        let status = "  safe:      `pstorage a`\n  next:      [x] `y` is down:\n             run `pstorage b` on h1.\n             \
                      [z] run `service c start`\n  chunks:    `pstorage d`\n";
        let all = warnings(status);
        let found = Vec::from_iter(all.iter().flat_map(|warning| commands(warning)));
        assert_eq!(found, [("pstorage b", Some("h1")), ("service c start", None)]);
        assert!(warnings("  next:      nothing to do\n").is_empty());
    }

    #[test]
    fn a_host_applies_to_all_commands_of_a_list() {
        let found = commands("[x] run `pstorage a` and `pstorage b` on h1. If it is lost, run `pstorage c`");
        assert_eq!(found, [("pstorage a", Some("h1")), ("pstorage b", Some("h1")), ("pstorage c", None)]);
    }
}
