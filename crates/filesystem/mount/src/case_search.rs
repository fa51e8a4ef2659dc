//! Finds a name without regard to case, for Samba, which would otherwise list the whole directory for each new name.
//!
//! Samba's module `glusterfs_fuse` asks for the stored spelling through an extended attribute. The cluster lists names in byte
//! order from any position, so the search reads a short page at the lowest spelling, and skips to the next spelling after that
//! page. The number of pages depends on how many spellings the directory has of the name's prefixes, and not on its size.
//! Nothing is cached, so a name that another host has just created is found.

use crate::errors;
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::{ClientAnswer, ClientError};
use fuse::Errno;
use fuse::reply::Reply;
use types::{InodeId, NAME_MAX};
use wire::names::{MetaOp, MetaOutcome};

/// The name to search for follows this in the name of the attribute.
pub(crate) const ATTRIBUTE_PREFIX: &[u8] = b"glusterfs.get_real_filename:";
const PAGE: u32 = 8;

/// For each character of a name, its encodings in all cases, in ascending order. None is a prefix of another.
#[derive(Clone, Debug)]
struct Spellings(Vec<Vec<Vec<u8>>>);

fn single(mut mapped: impl ExactSizeIterator<Item = char>) -> Option<char> {
    if mapped.len() == 1 { mapped.next() } else { None }
}

/// Like Windows, this pairs only single characters of the Basic Multilingual Plane that map to each other.
fn cases(c: char) -> Vec<char> {
    const SIGMAS: [char; 3] = ['Σ', 'ς', 'σ'];
    if SIGMAS.contains(&c) {
        return SIGMAS.into();
    }
    let upper = single(c.to_uppercase()).filter(|upper| single(upper.to_lowercase()) == Some(c));
    let lower = single(c.to_lowercase()).filter(|lower| single(lower.to_uppercase()) == Some(c));
    let others = upper.into_iter().chain(lower).filter(|other| *other != c && c.len_utf16() == 1);
    let mut all = Vec::from_iter(others.chain([c]));
    all.sort_unstable();
    all
}

impl Spellings {
    fn of(name: &str) -> Spellings {
        let encodings = |c| cases(c).into_iter().map(|c| c.to_string().into_bytes()).collect();
        Spellings(name.chars().map(encodings).collect())
    }

    fn contains(&self, name: &[u8]) -> bool {
        let rest = self.0.iter().try_fold(name, |rest, all| all.iter().find_map(|case| rest.strip_prefix(&case[..])));
        rest.is_some_and(<[u8]>::is_empty)
    }

    /// Returns the lowest spelling that is above `bound`.
    fn next_after(&self, bound: &[u8]) -> Option<Vec<u8>> {
        let mut offset = 0;
        // The last character at which a spelling can begin to exceed the bound.
        let mut branch = None;
        for (index, all) in self.0.iter().enumerate() {
            let rest = &bound[offset..];
            if let Some(higher) = all.iter().find(|case| &case[..] > rest) {
                branch = Some((index, offset, higher));
            }
            let Some(same) = all.iter().find(|case| rest.starts_with(case)) else { break };
            offset += same.len();
        }
        let (index, offset, higher) = branch?;
        let lowest_rest = self.0[index + 1..].iter().flat_map(|all| &all[0]);
        Some(bound[..offset].iter().chain(higher).chain(lowest_rest).copied().collect())
    }

    /// Returns the position at which a listing that has reached `last` continues, unless no spelling is left.
    fn resume_after(&self, last: &[u8]) -> Option<Vec<u8>> {
        // The position is exclusive, so it lies just below the spelling. No name has a zero byte.
        let mut position = self.next_after(last)?;
        *position.last_mut()? -= 1;
        position.push(u8::MAX);
        position.truncate(NAME_MAX);
        Some(position.max(last.to_vec()))
    }
}

/// A search that waits for a page.
#[derive(Clone, Debug)]
pub(crate) struct CaseSearch {
    directory: InodeId,
    spellings: Spellings,
    /// The size of the caller's buffer.
    size: u32,
}

impl FileSystem {
    pub(crate) fn search_any_case(
        &mut self,
        unique: u64,
        directory: InodeId,
        name: &[u8],
        size: u32,
        sh: &mut impl Shell,
    ) {
        // Samba converts all names to UTF-8.
        let Ok(name) = str::from_utf8(name) else { return sh.reply(unique, Reply::error(Errno::NODATA)) };
        let search = CaseSearch { directory, spellings: Spellings::of(name), size };
        self.fetch_spellings(unique, Box::new(search), b"", sh);
    }

    fn fetch_spellings(&mut self, unique: u64, search: Box<CaseSearch>, last: &[u8], sh: &mut impl Shell) {
        let Some(after) = search.spellings.resume_after(last) else {
            return sh.reply(unique, Reply::error(Errno::NODATA));
        };
        let op = MetaOp::Readdir { ino: search.directory, after, limit: PAGE };
        self.submit_meta(sh, unique, op, Continuation::CaseSearch(search));
    }

    pub(crate) fn continue_case_search(
        &mut self,
        unique: u64,
        search: Box<CaseSearch>,
        answer: Result<ClientAnswer, ClientError>,
        sh: &mut impl Shell,
    ) {
        let (entries, end) = match answer {
            Ok(ClientAnswer::Meta(MetaOutcome::Names { entries, end })) => (entries, end),
            Ok(_) => return sh.reply(unique, Reply::error(Errno::IO)),
            Err(e) => return sh.reply(unique, Reply::error(errors::of(e))),
        };
        if let Some(found) = entries.iter().find(|entry| search.spellings.contains(&entry.name)) {
            // Samba uses the value as a C string.
            return sh.reply(unique, Reply::xattr(&[&found.name[..], &[0]].concat(), search.size));
        }
        match entries.last().filter(|_| !end) {
            Some(last) => self.fetch_spellings(unique, search, &last.name, sh),
            None => sh.reply(unique, Reply::error(Errno::NODATA)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::ops::Bound::{Excluded, Unbounded};

    /// Returns the stored spelling, and the number of pages that were read.
    fn search(directory: &BTreeSet<Vec<u8>>, name: &str, page: usize) -> (Option<String>, usize) {
        let spellings = Spellings::of(name);
        let mut last = Vec::new();
        let mut pages = 0;
        while let Some(after) = spellings.resume_after(&last) {
            pages += 1;
            let names = Vec::from_iter(directory.range((Excluded(after), Unbounded)).take(page));
            if let Some(found) = names.iter().find(|name| spellings.contains(name)) {
                return (String::from_utf8(found.to_vec()).ok(), pages);
            }
            let Some(end) = names.last() else { break };
            last = end.to_vec();
        }
        (None, pages)
    }

    #[test]
    fn the_search_agrees_with_a_comparison_of_all_names() {
        let mut names = vec![String::new()];
        for _ in 0..3 {
            let longer = names.iter().flat_map(|name| "aAb_0äÄ".chars().map(move |c| format!("{name}{c}")));
            names = longer.chain(names.clone()).collect::<BTreeSet<_>>().into_iter().collect();
        }
        names.retain(|name| !name.is_empty());
        for step in [2, 3, 5, 11, 37] {
            let stored = Vec::from_iter(names.iter().step_by(step));
            let directory = stored.iter().map(|name| name.as_bytes().to_vec()).collect();
            for name in &names {
                let expected = stored.iter().find(|other| other.to_uppercase() == name.to_uppercase());
                assert_eq!(search(&directory, name, 1).0.as_ref(), expected.copied(), "{name}");
            }
        }
    }

    #[test]
    fn the_number_of_pages_does_not_grow_with_the_directory() {
        for size in [100, 100_000] {
            let names = (0..size).flat_map(|n| [format!("Report-{n}.docx"), format!("IMG_{n}.JPG")]);
            let directory = names.map(String::into_bytes).collect();
            for (name, expected) in [("report-57.DOCX", Some("Report-57.docx")), ("report-5x.docx", None)] {
                let (found, pages) = search(&directory, name, PAGE as usize);
                assert_eq!(found.as_deref(), expected);
                assert!(pages <= 3, "{name} took {pages} pages among {size}");
            }
        }
    }

    #[test]
    fn only_simple_pairs_of_cases_match() {
        assert!(Spellings::of("οδός-Ж").contains("ΟΔΌΣ-ж".as_bytes()));
        assert!(!Spellings::of("ß").contains(b"SS"));
        assert!(!Spellings::of("ı").contains(b"I"));
    }
}
