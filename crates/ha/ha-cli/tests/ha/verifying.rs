//! `verify` and `crm_verify`.

use crate::{EXAMPLE, Output, assert_contains, edited_example, ha, scratch};
use clap::Parser;

fn crm_verify(arguments: &[&str]) -> Output {
    let mut output = Output::default();
    output.code = ha_cli::CrmVerify::try_parse_from(["crm_verify"].iter().chain(arguments)).unwrap().run(&mut output);
    output
}

#[test]
fn crm_verify_is_silent_for_a_valid_file() {
    let output = crm_verify(&["-x", EXAMPLE]);
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (0, "", ""));
    assert_contains(&crm_verify(&["-VV", "--xml-file", EXAMPLE]).stdout, "is valid: 5 nodes, 13 primitives");
    assert_contains(&ha(EXAMPLE, "verify").stdout, "is valid");
    let noted = edited_example("noted", "\"migration-threshold", "\"migration-treshold");
    assert_eq!(crm_verify(&["-x", &noted]).stderr, "");
    assert_contains(&crm_verify(&["-V", "-x", &noted]).stderr, "did you mean");
}

#[test]
fn crm_verify_has_pacemakers_exit_codes() {
    let invalid = edited_example("exit-codes", "freeze", "frozen");
    for (arguments, code) in [
        (&["-x", &*invalid][..], 78),
        (&["-X", "<cib><configuration>"], 78),
        (&["-X", "not XML"], 1),
        (&["-x", "/nonexistent"], 1),
        (&["-x", "/"], 1),
        (&[], 1),
        (&["-L"], 66),
    ] {
        let output = crm_verify(arguments);
        assert_eq!(output.code, code, "{arguments:?}");
        assert!(!output.stderr.is_empty(), "{arguments:?}");
    }
    assert_eq!(crm_verify(&["-q", "-x", &invalid]).stderr, "");
    assert_contains(&crm_verify(&["--output-as=xml", "-x", &invalid]).stdout, "line 13: &lt;nvpair");
}

#[test]
fn faults_that_only_planning_shows_are_errors() {
    let cycle = r#"<rsc_order id="a" first="db" then="mail"/><rsc_order id="b" first="mail" then="db"/></constraints>"#;
    for (name, from, to, words) in [
        ("cycle", "</constraints>", cycle, "cycle"),
        ("no-device", "class=\"stonith\"", "class=\"lsb\"", "no fence device"),
    ] {
        let output = ha(&edited_example(name, from, to), "verify --json");
        assert_eq!((output.code, &output.json()["valid"]), (78, &false.into()), "{name}");
        assert_contains(&output.stdout, words);
    }
}

#[test]
fn only_a_file_without_errors_is_converted() {
    let (old, new) = (concat!(env!("CARGO_MANIFEST_DIR"), "/../../../fuzz/corpus/cib/heartbeat"), scratch("converted"));
    assert_eq!(crm_verify(&["-x", &edited_example("unconverted", "freeze", "frozen"), "-S", &new]).code, 78);
    assert!(!std::fs::exists(&new).unwrap());
    assert_eq!(crm_verify(&["-x", old, "-S", &new]).code, 0);
    assert_contains(&std::fs::read_to_string(&new).unwrap(), r#"<clone id="ms">"#);
}
