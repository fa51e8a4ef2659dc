//! The licences of the libraries in the binary.

use super::crates::Crate;
use super::files::{list, read_text};
use std::collections::BTreeMap;

/// Returns the names, licences and notices of the crates. Identical texts appear once.
pub fn notices(crates: &[Crate]) -> Result<String, String> {
    let mut names = String::new();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for library in crates {
        let name = format!("{} {}", library.name, library.version);
        names.push_str(&format!("{name}: {}\n", library.license));
        for file in list(&library.dir)? {
            let upper = file.to_uppercase();
            let legal = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|l| upper.starts_with(l));
            if legal && let Ok(text) = read_text(&library.dir.join(file)) {
                texts.entry(text.trim().to_owned()).or_default().push(name.clone());
            }
        }
    }
    let texts = texts.iter().map(|(text, crates)| format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), crates.join(", ")));
    Ok(names + &texts.collect::<String>())
}
