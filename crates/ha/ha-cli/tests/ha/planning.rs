//! `simulate`, `explain` and `what-if`.

use crate::{ALL_NODES, EXAMPLE, Output, assert_contains, edited_example, ha, running};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_failover_is_shown_as_text_and_as_json() {
    let file = running("failover");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let result = ha(&file, "simulate --node-fail node2 --json").json();
    assert_eq!(result["fence"], json!(["node2:reboot"]));
    assert_eq!(result["ops"], json!(["start web-address node5", "start web-daemon node5", "start web-disk node5"]));
    assert_eq!(result["place"]["web-disk"], json!(["node5:S"]));
    let text = ha(&file, "simulate --node-fail node2").stdout;
    assert!(text.find("fence node2 (reboot)").unwrap() < text.find("start web-disk on node5").unwrap(), "{text}");
    assert_contains(&text, "native rules; 4 of 5 nodes online, with quorum");
}

#[test]
fn the_rules_come_from_the_option_or_else_from_the_file() {
    let property = r#"<nvpair id="r" name="placement-rules" value="pacemaker"/><nvpair id="quorum-policy""#;
    let file = edited_example("rules", r#"<nvpair id="quorum-policy""#, property);
    assert_eq!(ha(&file, "simulate --json").json()["rules"], "pacemaker");
    assert_eq!(ha(&file, "simulate --json --rules native").json()["rules"], "native");
}

#[test]
fn a_failed_start_ends_the_transition_and_the_next_one_moves_the_group() {
    let events = format!("simulate --json --node-up {ALL_NODES} --op-fail mail-address_start_0@node3=1");
    let first = ha(EXAMPLE, &events);
    assert_contains(&first.stderr, "--settle");
    assert!(first.json()["place"]["mail-daemon"].is_null());
    assert_eq!(ha(EXAMPLE, &format!("{events} --settle")).json()["place"]["mail-daemon"], json!(["node5:S"]));
}

#[test]
fn failures_add_up_across_saved_files_and_expire() {
    let file = running("threshold");
    let fail = format!("simulate --json --op-fail db-daemon_monitor@node1=7 --save {file} --now 2030-01-01T12:00");
    let homes = [(); 3].map(|()| ha(&file, &fail).json()["place"]["db-daemon"][0].clone());
    assert_eq!(homes, ["node1:S", "node1:S", "node5:S"]);
    let score_at = |time: &str| {
        let nodes =
            ha(&file, &format!("explain db-daemon --json --now {time}")).json()["instances"][0]["nodes"].clone();
        nodes.as_array().unwrap().iter().find(|node| node["node"] == "node1").unwrap()["terms"].to_string()
    };
    assert_contains(&score_at("2030-01-01T12:09"), "migration-threshold");
    assert!(!score_at("2030-01-01T12:11").contains("migration-threshold"));
}

#[test]
fn mistaken_events_are_refused_with_a_remedy() {
    let file = running("mistakes");
    for (events, words) in [
        ("--node-fail node9", "--node-fail: there is no node `node9`"),
        ("--stop nothing", "there is no resource `nothing`"),
        ("--op-fail db_stop_0@node1=1", "name a primitive in it"),
        ("--op-fail db-disk_monitor_1000@node1=1", "use monitor_15000"),
        ("--node-fail node1 --op-fail db-disk_stop_0@node1=1", "is not online"),
        ("--save /nonexistent/x.xml", "cannot save"),
        ("--save -", "cannot save to standard output"),
        ("--node-attr node9:pingd=1", "--node-attr: there is no node `node9`"),
    ] {
        let output = ha(&file, &format!("simulate {events}"));
        assert_eq!((output.code, &*output.stdout), (1, ""), "{events}");
        assert_contains(&output.stderr, words);
    }
    assert_contains(&ha(&file, "simulate --op-fail db-disk_stop_0@node1=1").stderr, "had no effect");
    assert_contains(&ha(&file, "simulate --op-inject db-disk_monitr@node1=7").stderr, "`monitr` is neither");
    assert_contains(&ha(EXAMPLE, "simulate --node-attr node1:pingd=1").stderr, "is not online");
    assert_contains(&ha(&file, "explain nothing").stderr, "use one of db, web, mail");
}

#[test]
fn a_start_with_too_many_probes_is_refused() {
    let primitives: String = (0..2000).map(|n| format!("<primitive id='p{n}' class='lsb' type='x'/>")).collect();
    let file = edited_example("probes", "<resources>", &format!("<resources>{primitives}"));
    let nodes: Vec<String> = (0..500).map(|n| format!("n{n}")).collect();
    assert_contains(&ha(&file, &format!("simulate --node-up {}", nodes.join(","))).stderr, "1006500 probes");
}

#[test]
fn an_invalid_value_stops_the_native_rules_only() {
    let file = edited_example("invalid", "freeze", "frozen");
    for (rules, code) in [("native", 1), ("pacemaker", 0)] {
        let output = ha(&file, &format!("simulate --rules {rules}"));
        assert_eq!(output.code, code);
        assert_contains(&output.stderr, "`frozen` is not a valid value for no-quorum-policy");
    }
}

#[test]
fn explain_lists_every_node_with_terms_that_add_up() {
    let file = running("explain");
    let result = ha(&file, "explain db --json --node-fail node1").json();
    let first = &result["instances"][0];
    assert_eq!((&first["resource"], &first["winner"]), (&json!("db-disk"), &json!("node5")));
    assert!(first["runner_up"].is_string());
    let nodes = first["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 5);
    for node in nodes.iter().filter(|node| node["eligible"] == true) {
        let sum: i64 = node["terms"].as_array().unwrap().iter().map(|term| term["score"].as_i64().unwrap()).sum();
        assert_eq!(node["score"], sum);
    }
    assert_contains(&ha(&file, "explain db").stdout, "+50 location db-home");
}

#[test]
fn what_if_tries_all_failures_and_names_what_is_lost() {
    let output = ha(EXAMPLE, "what-if --json");
    assert_eq!(output.progress.last(), Some(&(15, 15)));
    let result = output.json();
    assert_eq!(result["single"], json!({"tried": 5, "survived": 5}));
    assert_eq!(result["double"], json!({"tried": 10, "survived": 10}));
    assert_eq!(result["failures"][0]["moved"], json!({"db": ["node5"]}));

    let result = ha(EXAMPLE, "what-if --json --node-down node5").json();
    assert_eq!(result["double"], json!({"tried": 6, "survived": 0}));
    let pair = &result["failures"][4];
    assert_eq!([&pair["nodes"], &pair["lost"]], [&json!(["node1", "node2"]), &json!(["db", "web"])]);
    assert_contains(&ha(EXAMPLE, "what-if --node-down node5").stdout, "db, web (no quorum)");
}

#[test]
fn what_if_gives_up_when_its_output_is_closed() {
    let output = Output { is_closed: true, ..Output::default() }.run(EXAMPLE, "what-if");
    assert_eq!((output.code, output.progress.len()), (0, 1));
}

#[test]
fn a_node_that_no_device_can_fence_is_noted_and_its_loss_is_not_survived() {
    let file = edited_example("unfenceable", "node1:1;node2:2;node3:3;node4:4;node5:5", "node2:2;node3:3;node4:4");
    assert_contains(&ha(&file, "verify").stderr, "no enabled fence device covers node node1");
    let text = ha(&file, "what-if --failures 1").stdout;
    for words in ["db (a failed node cannot be fenced)", "BLOCKED   no device can fence node5", "survive 3 of 5"] {
        assert_contains(&text, words);
    }
}

#[test]
fn what_if_names_the_services_that_wait_for_a_node_attribute() {
    let additions = "<clone id='mirror'><meta_attributes id='m'><nvpair id='p' name='promotable' value='true'/>\
        </meta_attributes><primitive id='replica' class='ocf' provider='test' type='Mirror'/></clone></resources>\
        <constraints><rsc_colocation id='c' rsc='db' with-rsc='mirror' with-rsc-role='Promoted' score='INFINITY'/>";
    let file = edited_example("attribute", "</resources>\n\n    <constraints>", additions);
    let text = ha(&file, "what-if --failures 1").stdout;
    assert!(!text.contains("All services"), "{text}");
    assert_contains(&text, "stopped even without a failure: db.");
    let scores = "--node-attr node1:master-replica=10 --node-attr node2:master-replica=5";
    let text = ha(&file, &format!("what-if --failures 1 {scores}")).stdout;
    assert_contains(&text, "db to node2");
    assert_contains(&text, "All services survive 5 of 5");
}

#[test]
fn what_if_says_that_a_lost_service_is_not_managed() {
    let file = running("unmanaged");
    let meta =
        r#"<group id="db"><meta_attributes id="m"><nvpair id="u" name="is-managed" value="false"/></meta_attributes>"#;
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(r#"<group id="db">"#, meta)).unwrap();
    assert_contains(&ha(&file, "what-if --failures 1").stdout, "db (not managed: db)");
}
