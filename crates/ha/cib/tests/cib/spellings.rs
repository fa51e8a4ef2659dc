//! Files as people save them give the same result as clean ones.

use crate::{EXAMPLE, HISTORY, edited, read};

#[test]
fn layout_and_option_spellings_do_not_matter() {
    let clean = read(EXAMPLE);
    for variant in [
        format!("\u{feff}{EXAMPLE}"),
        format!("\n\n{EXAMPLE}\n<!-- end -->"),
        EXAMPLE.replace('\n', "\r\n"),
        EXAMPLE.replace('\n', "\r"),
        EXAMPLE.replace('"', "'"),
        EXAMPLE.replace("\" ", "\"\n\t"),
        edited(EXAMPLE, "</configuration>", "</configuration><status></status>"),
        edited(EXAMPLE, "<cib ", "<!DOCTYPE cib SYSTEM \"file:///nonexistent.dtd\"><cib "),
        edited(EXAMPLE, "\"no-quorum-policy\" value=\"freeze", "\"no_quorum_policy\" value=\"Freeze"),
        edited(EXAMPLE, "\"resource-stickiness\" value=\"100", "\"resource_stickiness\" value=\" +100"),
        edited(EXAMPLE, "enabled\" value=\"true", "enabled\" value=\"yes"),
        edited(EXAMPLE, "enabled\" value=\"true", "enabled\" value=\"ON"),
        edited(EXAMPLE, "\"60s\"", "\"1min\""),
        edited(EXAMPLE, "\"60s\"", "\"60000ms\""),
        edited(EXAMPLE, "\"15s\"", "\"15\""),
        edited(EXAMPLE, "node=\"node1\"", "node=\"NODE&#49;\""),
    ] {
        assert_eq!(read(&variant), clean, "{variant}");
    }
}

#[test]
fn every_encoding_gives_the_same_text() {
    let text = edited(EXAMPLE, "/srv/db", "/srv/données");
    let clean = read(&text);
    let latin_1: Vec<u8> = edited(&text, "UTF-8", "iso-8859-1").chars().map(|c| c as u8).collect();
    assert_eq!(read(&latin_1), clean);
    let wide = edited(&text, "UTF-8", "UTF-16");
    assert_eq!(read(&wide), clean, "the declaration was left behind by a conversion");
    for mark in ["", "\u{feff}"] {
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(read(format!("{mark}{wide}").encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>()), clean);
        }
    }
    let undeclared: Vec<u8> = text.chars().map(|c| c as u8).collect();
    let error = cib::read(&undeclared).unwrap_err().finding;
    assert_eq!((error.line, &*error.cause), (crate::line_of(&text, "données"), "the text is not valid UTF-8"));
}

#[test]
fn the_status_may_come_first() {
    let (head, rest) = HISTORY.split_once("<configuration>").unwrap();
    let (configuration, status) = rest.split_once("</configuration>").unwrap();
    let swapped = format!("{head}{}<configuration>{configuration}</configuration></cib>", status.replace("</cib>", ""));
    assert_eq!(read(swapped), read(HISTORY));
}
