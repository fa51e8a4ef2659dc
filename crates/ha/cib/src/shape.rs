//! Recognises text that differs from an already parsed element only in its attribute values.
//!
//! A large status section repeats one element tens of thousands of times. Text with the same markup around plain values
//! is well-formed and has the same structure, so comparing the markup replaces the much slower parsing.

pub struct Shape<'a, const N: usize> {
    /// The markup before each value, including the quotes, and the value's position in the result if it is wanted.
    values: Vec<(&'a [u8], Option<usize>)>,
    /// The markup after the last value.
    end: &'a [u8],
}

impl<'a, const N: usize> Shape<'a, N> {
    /// `sample` must be well-formed. `wanted` has pairs of an element's and an attribute's name.
    ///
    /// Returns `None` if double quotes in the sample might do something else than enclose values.
    pub fn of(sample: &'a str, wanted: [(&str, &str); N]) -> Option<Self> {
        if sample.contains(['\'', '!', '?']) {
            return None;
        }
        let mut quotes = sample.match_indices('"').map(|(position, _)| position);
        let (mut values, mut start, mut element) = (Vec::new(), 0, "");
        while let Some(opening) = quotes.next() {
            let markup = &sample[start..=opening];
            if let Some((_, tag)) = markup.rsplit_once('<') {
                element = tag.split_ascii_whitespace().next()?;
            }
            let attribute = markup.strip_suffix("=\"")?.rsplit_once(|c: char| c.is_ascii_whitespace())?.1;
            values.push((markup.as_bytes(), wanted.iter().position(|names| *names == (element, attribute))));
            start = quotes.next()?;
        }
        Some(Shape { values, end: &sample.as_bytes()[start..] })
    }

    /// If `text` starts with this shape, returns the length of the match and the wanted values.
    pub fn read<'t>(&self, text: &'t str) -> Option<(usize, [Option<&'t str>; N])> {
        let mut found = [None; N];
        let mut rest = text.as_bytes();
        for (markup, position) in &self.values {
            rest = rest.strip_prefix(*markup)?;
            // A value with a reference ends early, so that the markup after it does not match.
            let length = memchr::memchr2(b'"', b'&', rest)?;
            if let Some(position) = position {
                let start = text.len() - rest.len();
                found[*position] = Some(text.get(start..start + length)?);
            }
            rest = &rest[length..];
        }
        Some((text.len() - rest.strip_prefix(self.end)?.len(), found))
    }
}

#[cfg(test)]
mod tests {
    use super::Shape;

    #[test]
    fn only_plain_values_may_differ() {
        let wanted = [("b", "id"), ("a", "id"), ("a", "absent")];
        let shape = Shape::of(r#" <a id="1" x="2"><b id="3"/></a>"#, wanted).unwrap();
        let text = r#" <a id="é" x=""><b id="<'>"/></a>"#;
        assert_eq!(shape.read(&format!("{text}<c/>")), Some((text.len(), [Some("<'>"), Some("é"), None])));
        for other in [
            r#" <a id="1" y="2"><b id="3"/></a>"#,
            r#" <a id="1" x="&amp;"><b id="3"/></a>"#,
            r#" <a id="1" x="2"><b id="3"/><b id="4"/></a>"#,
            r#" <a id="1" x="2"><b id="3"/></a"#,
        ] {
            assert_eq!(shape.read(other), None, "{other}");
        }
        for sample in [r#"<a id='"'/>"#, r#"<!-- id="1" --><a/>"#, r#"<a id = "1"/>"#] {
            assert!(Shape::of(sample, wanted).is_none(), "{sample}");
        }
    }
}
