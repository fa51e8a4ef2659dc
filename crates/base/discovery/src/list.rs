//! Parses the bootstrap list `clusters/NAME/bs.list`.

use crate::{MDS_PORT, SERVERS_MAX};
use input::address::{Address, split_list};

/// The maximum number of invalid entries reported. A file that is not a list at all would have thousands.
const MAX_INVALID: usize = 8;

/// A parsed bootstrap list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    /// The distinct entries in order, at most [`SERVERS_MAX`], each with its line number.
    pub entries: Vec<(usize, Address)>,
    /// A message for each invalid entry. They do not affect the rest of the list.
    pub invalid: Vec<String>,
}

/// Parses `HOST[:PORT]` entries separated by commas, semicolons or white space. `#` starts a comment.
pub fn parse(text: &str) -> List {
    let mut list = List::default();
    for (number, line) in input::config::lines(text) {
        for word in split_list(line) {
            let why = match Address::parse(word, MDS_PORT) {
                Ok(address) if address.port() != 0 => {
                    if list.entries.len() < SERVERS_MAX && list.entries.iter().all(|(_, known)| *known != address) {
                        list.entries.push((number, address));
                    }
                    continue;
                }
                Ok(_) => format!("invalid address `{word}`; the port cannot be 0"),
                Err(why) => why,
            };
            if list.invalid.len() < MAX_INVALID {
                list.invalid.push(format!("line {number}: {why:.200}"));
            }
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(list: &List) -> Vec<String> {
        list.entries.iter().map(|(_, address)| address.to_string()).collect()
    }

    fn good(text: &str) -> Vec<String> {
        let list = parse(text);
        assert_eq!(list.invalid, [""; 0]);
        texts(&list)
    }

    #[test]
    fn parses_the_example_lists() {
        let printed = "# comment\n192.168.1.1:2510, 192.168.1.2:2510\n192.168.1.3:2510\n";
        assert_eq!(good(printed), ["192.168.1.1:2510", "192.168.1.2:2510", "192.168.1.3:2510"]);
        let all = "10.0.0.1:1,10.0.0.2:2 10.0.0.3:3\t10.0.0.4:4;[fd00::5]:5 ,; 10.0.0.1:1\r\n  # 10.0.0.9:9";
        assert_eq!(good(all), ["10.0.0.1:1", "10.0.0.2:2", "10.0.0.3:3", "10.0.0.4:4", "[fd00::5]:5"]);
    }

    #[test]
    fn entries_have_the_forms_of_the_command_line() {
        let list = "192.168.0.1:2510 # host one\nhost1:2512, host2\n10.0.0.2 [fd00::1] \"10.0.0.3\"";
        let expected =
            ["192.168.0.1:2510", "host1:2512", "host2:2510", "10.0.0.2:2510", "[fd00::1]:2510", "10.0.0.3:2510"];
        assert_eq!(good(list), expected);
    }

    #[test]
    fn invalid_entries_are_reported_and_valid_ones_are_used() {
        let list = parse("10.0.0.1:1\n\n10.0.0.3:3 300.1.1.1:4\n1.2.3.4:99999 1.2.3.4:0\n");
        assert_eq!(texts(&list), ["10.0.0.1:1", "10.0.0.3:3"]);
        let said: Vec<&str> = list.invalid.iter().filter_map(|message| message.split(';').next()).collect();
        let wrong = [(3, "300.1.1.1:4"), (4, "1.2.3.4:99999"), (4, "1.2.3.4:0")];
        assert_eq!(said, wrong.map(|(line, word)| format!("line {line}: invalid address `{word}`")));
        assert_eq!(parse(&"? ".repeat(100_000)).invalid.len(), MAX_INVALID);
    }
}
