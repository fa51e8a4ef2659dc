//! Invalid documents, unsupported features and limits.

use crate::{CONSTRAINTS, EXAMPLE, HEARTBEAT, edited, line_of};
use cib::Severity;

#[track_caller]
fn assert_refused(document: &str, line: Option<usize>, words: &str) {
    let error = cib::read(document.as_bytes()).expect_err(words);
    assert!(error.to_string().contains(words), "`{error}` does not mention `{words}`");
    assert_eq!(error.finding.line, line.unwrap_or(error.finding.line), "{error}");
}

/// Puts `addition` on a line of its own after `anchor`.
#[track_caller]
fn assert_addition_refused(anchor: &str, addition: &str, words: &str) {
    let document = edited(EXAMPLE, anchor, &format!("{anchor}\n{addition}"));
    assert_refused(&document, Some(line_of(EXAMPLE, anchor) + 1), words);
}

#[test]
fn unsupported_features_are_refused_by_name() {
    let defaults = r#"<meta_attributes id="resource-defaults">"#;
    let properties = r#"<cluster_property_set id="cib-bootstrap-options">"#;
    for (anchor, addition, feature) in [
        ("<constraints>", r#"<rsc_ticket id="t" rsc="db" ticket="site"/>"#, "tickets"),
        ("<resources>", r#"<bundle id="b"><docker image="x"/></bundle>"#, "bundles"),
        ("<resources>", r#"<primitive id="r" class="ocf" provider="pacemaker" type="remote"/>"#, "remote nodes"),
        ("<nodes>", r#"<node id="r" uname="r" type="remote"/>"#, "remote nodes"),
        (defaults, r#"<nvpair id="g" name="remote_node" value="guest"/>"#, "guest nodes"),
        (properties, r#"<nvpair id="l" name="shutdown-lock" value="on"/>"#, "shutdown locks"),
        ("<configuration>", r#"<acls><acl_role id="a"/></acls>"#, "access control lists"),
    ] {
        assert_addition_refused(anchor, addition, &format!("{feature} are not supported"));
    }
    assert_refused(&edited(HEARTBEAT, "-INFINITY", "-100"), None, "set migration-threshold");
}

#[test]
fn mistakes_are_reported_with_line_cause_and_remedy() {
    for (anchor, addition, words) in [
        ("<resources>", "</primitive>", "does not close <resources>"),
        ("<resources>", "stray", "unexpected text `stray`"),
        ("<resources>", "<primitve id='x'/>", "did you mean <primitive>?"),
        ("<resources>", "<primitive id='x' clas='lsb' type='x'/>", "did you mean `class`?"),
        ("<resources>", "<primitive id='x' class='lsb'/>", "`type` is missing"),
        ("<resources>", "<primitive id='x' class=lsb/>", "malformed attribute"),
        ("<resources>", "<primitive id='x' id='y'/>", "`id` is given twice"),
        ("<resources>", "<primitive id='1 x' class='lsb' type='x'/>", "start with a letter"),
        ("<resources>", "<primitive id='x' class='lsb' type='&#27;'/>", "control character"),
        ("<resources>", "<primitive id='x' class='lsb' type='&secret;'/>", "cannot be unescaped"),
        (
            "<resources>",
            "<primitive id='disk' class='lsb' type='x'/><group id='disk'/>",
            "another resource has this ID",
        ),
        ("<resources>", "<primitive id='x' template='none'/>", "no template `none`"),
        ("<constraints>", "<rsc_order id='o' first='db' then='wep'/>", "did you mean `web`?"),
        ("<constraints>", "<rsc_location id='l' rsc='db' node='node1' score='much'/>", "use an integer"),
        ("<constraints>", "<rsc_location id='l' rsc='db'><rule id-ref='none'/></rsc_location>", "names no <rule>"),
    ] {
        assert_addition_refused(anchor, addition, words);
    }
    assert_refused(&EXAMPLE[..EXAMPLE.find("<constraints>").unwrap()], None, "<configuration> is never closed");
    assert_refused(&edited(EXAMPLE, "pacemaker-3.9", "pacemaker-9.0"), None, "validate-with");
    assert_refused(&edited(EXAMPLE, "UTF-8", "EBCDIC"), Some(1), "`EBCDIC` is unknown");
    for input in ["", "{}", "BZh91AY"] {
        assert!(!cib::read(input.as_bytes()).unwrap_err().is_xml);
    }
}

#[test]
fn invalid_values_are_all_reported_and_left_out() {
    let document = edited(&edited(EXAMPLE, "freeze", "frozen"), "\"40s\"", "\"soon\"");
    let document = edited(&document, "\"migration-threshold", "\"migration-treshold");
    let cib::Document { cluster, findings } = cib::read(document.as_bytes()).unwrap();
    let expected = [(Severity::Error, "frozen"), (Severity::Error, "soon"), (Severity::Note, "treshold")];
    let found: Vec<_> = findings.iter().map(|finding| (finding.severity, finding.line)).collect();
    assert_eq!(found, expected.map(|(severity, text)| (severity, line_of(&document, text))));
    assert_eq!(cluster.configuration.templates[0].operations[0].timeout, None);
}

#[test]
fn entities_are_never_declared() {
    let document = edited(EXAMPLE, "<cib ", "<!DOCTYPE cib [<!ENTITY x SYSTEM \"file:///nonexistent\">]><cib ");
    assert_refused(&document, Some(line_of(EXAMPLE, "<cib ")), "entity declarations are not supported");
}

#[test]
fn limits_hold() {
    let location = |rules: &str| format!("<rsc_location id='l' rsc='db'>{rules}</rsc_location>");
    assert_addition_refused("<constraints>", &location(&"<rule>".repeat(100_000)), "nested more than 32 deep");
    let circle = location("<rule id='r' score='1'><rule id-ref='r'/></rule>");
    assert_addition_refused("<constraints>", &circle, "no rule refers to itself");
    // Each rule refers to the one before it 20 times.
    let wide = format!("<rule id='r0'><expression attribute='{}' operation='defined'/></rule>", "x".repeat(100_000));
    let level = |n: usize| format!("<rule id='r{n}'>{}</rule>", format!("<rule id-ref='r{}'/>", n - 1).repeat(20));
    let bomb = location(&(wide + &(1..10).map(level).collect::<String>()));
    assert_addition_refused("<constraints>", &bomb, "with its references expanded");
    let nodes: String = (0..=1024).map(|n| format!("<node id='n{n}' uname='n{n}'/>")).collect();
    assert_addition_refused("<nodes>", &nodes, "more than 1024 nodes");
    assert_refused(&edited(CONSTRAINTS, r#"max" value="3""#, r#"max" value="99999999999""#), None, "lower clone-max");
}

#[test]
fn a_document_that_is_cut_off_inside_a_tag_is_said_to_end_early() {
    for rest in ["rsc=\"db\"", "db-home\""] {
        assert_refused(&EXAMPLE[..EXAMPLE.find(rest).unwrap()], Some(line_of(EXAMPLE, rest)), "ends early");
    }
}

#[test]
fn settings_without_an_effect_get_a_note() {
    let properties = r#"<cluster_property_set id="cib-bootstrap-options">"#;
    let level =
        "<fencing-topology><fencing-level id='x' target='node9' index='1' devices='power-strip'/></fencing-topology>";
    for (anchor, addition, words) in [
        (properties, "<nvpair id='x' name='resource-stickiness' value='1'/>", "move it to <rsc_defaults>"),
        (properties, "<nvpair id='x' name='maintenance' value='true'/>", "did you mean `maintenance-mode`?"),
        ("<operations>", "<op id='x' name='moniter' interval='5s'/>", "did you mean `monitor`?"),
        ("</constraints>", level, "there is no node `node9`"),
    ] {
        let document = edited(EXAMPLE, anchor, &format!("{anchor}{addition}"));
        let findings = cib::read(document.as_bytes()).unwrap().findings;
        let is_noted =
            matches!(&findings[..], [note] if note.severity == Severity::Note && note.to_string().contains(words));
        assert!(is_noted, "{findings:?}");
    }
    crate::read(edited(EXAMPLE, "<operations>", "<operations><op id='x' name='status' interval='5s'/>"));
}
