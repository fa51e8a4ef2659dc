//! A minimal Rust scanner for the tidy rules. It separates code from comments and literals, and finds test code.

/// A scanned Rust source file.
pub struct Source {
    /// The text with comments, strings and character literals replaced by spaces. Offsets and line numbers are
    /// preserved.
    pub code: String,
    /// For each line, whether it belongs to an item marked `#[cfg(test)]` or `#[test]`.
    pub in_test: Vec<bool>,
}

impl Source {
    /// Returns the numbered lines of `text` that are neither comments nor part of a test.
    pub fn product_lines<'a>(&self, text: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
        let lines = (1..).zip(text.lines()).zip(&self.in_test);
        lines.filter(|((_, line), in_test)| !**in_test && !line.trim_start().starts_with("//")).map(|(line, _)| line)
    }

    /// Scans `text`. Invalid Rust gives an arbitrary result but never a panic.
    pub fn parse(text: &str) -> Source {
        let code = blank(text);
        let mut in_test = vec![false; text.lines().count()];
        for attribute in ["#[cfg(test)]", "#[cfg(all(test", "#[test]"] {
            for (at, _) in code.match_indices(attribute) {
                let end = item_end(&code, at);
                let first = code[..at].matches('\n').count();
                let last = first + code[at..end].matches('\n').count();
                in_test.iter_mut().take(last + 1).skip(first).for_each(|l| *l = true);
            }
        }
        Source { code, in_test }
    }
    /// Returns the number of lines outside test code.
    pub fn lines_without_tests(&self) -> usize {
        self.in_test.iter().filter(|t| !**t).count()
    }
    /// Returns the 1-based numbers of the non-test lines whose code contains `needle`.
    pub fn lines_with(&self, needle: &str) -> Vec<usize> {
        let lines = self.code.lines().zip(&self.in_test).enumerate();
        lines.filter(|(_, (l, t))| !**t && l.contains(needle)).map(|(i, _)| i + 1).collect()
    }
}

/// Returns the offset just past the block or semicolon that ends the item whose attribute starts at `at`.
fn item_end(code: &str, at: usize) -> usize {
    let mut depth = 0usize;
    for (i, b) in code.bytes().enumerate().skip(at) {
        match b {
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' => depth = depth.saturating_sub(1),
            b'}' => {
                depth = depth.saturating_sub(1);
                if depth == 0 {
                    return i + 1;
                }
            }
            b';' if depth == 0 => return i + 1,
            _ => {}
        }
    }
    code.len()
}

fn blank(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = bytes.to_vec();
    let mut i = 0;
    while i < bytes.len() {
        let end = match bytes[i] {
            b'/' if bytes.get(i + 1) == Some(&b'/') => find(bytes, i, b"\n"),
            b'/' if bytes.get(i + 1) == Some(&b'*') => block_comment_end(bytes, i),
            b'"' => string_end(bytes, i),
            b'r' if raw_hashes(bytes, i).is_some() && !is_word_before(bytes, i) => raw_end(bytes, i),
            b'\'' => char_end(bytes, i),
            _ => i,
        };
        if end > i {
            out[i..end].iter_mut().filter(|b| **b != b'\n').for_each(|b| *b = b' ');
            i = end;
        } else {
            i += 1;
        }
    }
    // Only whole characters were replaced, so the result is still valid UTF-8.
    String::from_utf8_lossy(&out).into_owned()
}
fn find(bytes: &[u8], from: usize, needle: &[u8]) -> usize {
    bytes[from..].windows(needle.len()).position(|w| w == needle).map_or(bytes.len(), |p| from + p)
}
fn block_comment_end(bytes: &[u8], from: usize) -> usize {
    let (mut i, mut depth) = (from, 0usize);
    while i < bytes.len() {
        if bytes[i..].starts_with(b"/*") {
            depth += 1;
            i += 2;
        } else if bytes[i..].starts_with(b"*/") {
            depth -= 1;
            i += 2;
            if depth == 0 {
                return i;
            }
        } else {
            i += 1;
        }
    }
    i
}
fn string_end(bytes: &[u8], from: usize) -> usize {
    let mut i = from + 1;
    while i < bytes.len() {
        match bytes[i] {
            b'\\' => i += 2,
            b'"' => return i + 1,
            _ => i += 1,
        }
    }
    bytes.len()
}
/// Returns the number of `#` delimiters if the `r` at `at` starts a raw string.
fn raw_hashes(bytes: &[u8], at: usize) -> Option<usize> {
    let hashes = bytes[at + 1..].iter().take_while(|b| **b == b'#').count();
    (bytes.get(at + 1 + hashes) == Some(&b'"')).then_some(hashes)
}
fn raw_end(bytes: &[u8], at: usize) -> usize {
    let hashes = raw_hashes(bytes, at).unwrap_or(0);
    let close: Vec<u8> = std::iter::once(b'"').chain(std::iter::repeat_n(b'#', hashes)).collect();
    (find(bytes, at + 2 + hashes, &close) + close.len()).min(bytes.len())
}
fn is_word_before(bytes: &[u8], at: usize) -> bool {
    let word = |b: &u8| b.is_ascii_alphanumeric() || *b == b'_';
    match at.checked_sub(1).map(|i| bytes[i]) {
        // `br"…"` and `cr"…"` are raw strings, but `bar"…"` is not.
        Some(b'b' | b'c') => at >= 2 && word(&bytes[at - 2]),
        Some(b) => word(&b),
        None => false,
    }
}
/// Returns the end of the character literal at `at`, or `at` itself if the quote starts a lifetime.
fn char_end(bytes: &[u8], at: usize) -> usize {
    match bytes.get(at + 1) {
        Some(b'\\') => find(bytes, (at + 3).min(bytes.len()), b"'") + 1,
        Some(b'\'') | None => at,
        Some(first) => {
            let len = match first {
                0..0x80 => 1,
                0x80..0xE0 => 2,
                0xE0..0xF0 => 3,
                _ => 4,
            };
            if bytes.get(at + 1 + len) == Some(&b'\'') { at + 2 + len } else { at }
        }
    }
    .min(bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_blanked() {
        let cases = [
            "a /* x /* y */ z */ b",
            "a // unwrap()\nb",
            r#"f("a \" .unwrap()", 'x', '\'', '"') b"#,
            "fn f<'a>(x: &'a str) -> &'a str { x }",
            "r#\"one \" two\"# + br\"x\" b",
            "'ä' b \"ä",
        ];
        let blanked = cases.map(|c| {
            let b = blank(c);
            assert_eq!(b.len(), c.len());
            b.split_whitespace().collect::<Vec<_>>().join(" ")
        });
        assert_eq!(blanked, ["a b", "a b", "f( , , , ) b", cases[3], "+ b b", "b"]);
    }

    #[test]
    fn test_lines_are_identified() {
        let text = "fn a() { x.unwrap() }\n\
                    #[cfg(test)]\nuse std::fs;\n\
                    fn b() { \"}\"; y.unwrap() }\n\
                    #[cfg(test)]\nmod tests {\n    fn c() { z.unwrap() }\n}\n\
                    fn d() {}\n";
        let s = Source::parse(text);
        assert_eq!(s.lines_with(".unwrap()"), [1, 4]);
        assert_eq!(s.lines_without_tests(), 3);
    }

    #[test]
    fn invalid_source_does_not_panic() {
        for text in ["'", "\"", "r#", "r\"", "/*", "'\\", "#[cfg(test)]", "b'", "'ä", "*/", "}", "r###\"x\"#", "'\\u"]
        {
            for n in 0..=text.len() {
                if text.is_char_boundary(n) {
                    Source::parse(&text[..n]);
                    Source::parse(&format!("x{}", &text[n..]));
                }
            }
        }
    }
}
