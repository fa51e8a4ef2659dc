//! restic stores a name as the content of a string literal of Go, which can have any bytes.

pub fn escape(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => text.extend(['\\', c]),
                _ if c.is_ascii_control() => text += &format!("\\x{:02x}", c as u8),
                _ => text.push(c),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

pub fn unescape(mut text: &str) -> Option<Vec<u8>> {
    let mut name = Vec::new();
    while let Some((plain, rest)) = text.split_once('\\') {
        name.extend(plain.as_bytes());
        let number = |digits: usize| u32::from_str_radix(rest.get(1..=digits)?, 16).ok();
        let letter = *rest.as_bytes().first()?;
        let digits = match letter {
            b'x' => 2,
            b'u' => 4,
            b'U' => 8,
            _ => 0,
        };
        match digits {
            0 => name.push(b"\x07\x08\x0c\n\r\t\x0b\\\""[b"abfnrtv\\\"".iter().position(|known| *known == letter)?]),
            2 => name.push(number(2)? as u8),
            _ => name.extend(char::from_u32(number(digits)?)?.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        text = &rest[1 + digits..];
    }
    name.extend(text.as_bytes());
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive() {
        for name in [Vec::from_iter(0..=255), "ü\\x41\"\u{fffd}".into()] {
            assert_eq!(unescape(&escape(&name)), Some(name));
        }
        assert_eq!(unescape(r"\n\u00a0\U0001f600z"), Some("\n\u{a0}\u{1f600}z".into()));
        assert_eq!([r"\", r"\x4", r"\ü", r"\xüü", r"\ud800"].map(unescape), [const { None }; 5]);
    }
}
