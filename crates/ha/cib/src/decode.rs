//! Turns the bytes of a file into text, following its byte order mark or its XML declaration.

use crate::diagnostic::{Error, Problem, excerpt};
use crate::limits::MAX_BYTES;
use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use quick_xml::events::Event;
use std::borrow::Cow;

const COMPRESSED: [(&[u8], &str); 4] =
    [(b"BZh", "bzcat"), (b"\x1f\x8b", "zcat"), (b"\xfd7zXZ", "xzcat"), (b"\x28\xb5\x2f\xfd", "zstdcat")];
const UTF_32: [&[u8]; 4] = [b"\xff\xfe\0\0", b"\0\0\xfe\xff", b"<\0\0\0", b"\0\0\0<"];
const SAVE_AS_UTF_8: &str = "save the file as UTF-8";

pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let refuse = |cause: String, remedy: &str| Problem::new(0, cause, remedy).into_error(bytes, false);
    if bytes.len() > MAX_BYTES {
        let cause = format!("the document is larger than the limit of {} MiB", MAX_BYTES >> 20);
        return Err(refuse(cause, "remove the <status> section or split the cluster"));
    }
    if let Some((_, tool)) = COMPRESSED.iter().find(|(magic, _)| bytes.starts_with(magic)) {
        return Err(refuse("the file is compressed".into(), &format!("unpack it with `{tool}` first")));
    }
    if UTF_32.iter().any(|start| bytes.starts_with(start)) {
        return Err(refuse("the encoding UTF-32 is not supported".into(), SAVE_AS_UTF_8));
    }
    let (encoding, body) = match (Encoding::for_bom(bytes), bytes) {
        (Some((encoding, length)), _) => (encoding, &bytes[length..]),
        (None, [1..=0x7f, 0, ..]) => (UTF_16LE, bytes),
        (None, [0, 1..=0x7f, ..]) => (UTF_16BE, bytes),
        (None, _) => match declared_encoding(bytes) {
            None => (UTF_8, bytes),
            Some(label) => match Encoding::for_label_no_replacement(label.as_bytes()) {
                // A declaration that was readable as ASCII is not in UTF-16, whatever it says.
                Some(encoding) => (encoding.output_encoding(), bytes),
                None => return Err(refuse(format!("the encoding `{}` is unknown", excerpt(&label)), SAVE_AS_UTF_8)),
            },
        },
    };
    let text = encoding.decode_without_bom_handling_and_without_replacement(body);
    let text = text.ok_or_else(|| malformed(encoding, body))?;
    match text.trim_start().chars().next() {
        Some('<') => Ok(text),
        Some(_) => Err(refuse("the input is not XML".into(), "give a CIB as `cibadmin --query` prints it")),
        None => Err(refuse("the input is empty".into(), "give a CIB as `cibadmin --query` prints it")),
    }
}

fn declared_encoding(bytes: &[u8]) -> Option<String> {
    let head = String::from_utf8_lossy(&bytes[..bytes.len().min(512)]);
    match quick_xml::Reader::from_str(head.trim_start()).read_event() {
        Ok(Event::Decl(declaration)) => Some(declaration.encoding()?.ok()?.into_owned()),
        _ => None,
    }
}

/// Decodes up to the first invalid sequence to find its line.
fn malformed(encoding: &'static Encoding, mut body: &[u8]) -> Error {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let mut text = String::new();
    loop {
        text.reserve(1 << 16);
        let (result, used) = decoder.decode_to_string_without_replacement(body, &mut text, true);
        body = &body[used..];
        if result != DecoderResult::OutputFull {
            break;
        }
    }
    let cause = format!("the text is not valid {}", encoding.name());
    let remedy = "save the file as UTF-8, or name its encoding in the <?xml ...?> declaration";
    Problem::new(text.len(), cause, remedy).into_error(text.as_bytes(), text.trim_start().starts_with('<'))
}
