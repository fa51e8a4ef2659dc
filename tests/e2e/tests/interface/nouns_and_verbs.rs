//! The commands with a noun and a verb, on one cluster. What a current name changes, the older name must show, and the
//! other way round.

use crate::fixture::{Fixture, TIMEOUT};
use serde_json::{Value, json};
use testkit::process::wait_until;

struct Cluster(Fixture);

fn words(line: &str) -> Vec<&str> {
    ["-c", "nouns"].into_iter().chain(line.split(' ')).collect()
}

impl Cluster {
    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.0.run(&words(line)).assert_success().text
    }

    #[track_caller]
    fn refused(&self, line: &str, reason: &str) {
        self.0.run(&words(line)).assert_error(&[reason]);
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let text = self.ok(line);
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("`{line}`: {e}: {text}"))
    }

    /// Returns the output, which must be the same under both names.
    #[track_caller]
    fn same(&self, current: &str, older: &str) -> String {
        let text = self.ok(current);
        assert_eq!(text, self.ok(older), "`{current}` and `{older}` differ");
        text
    }
}

#[test]
fn current_and_older_names_act_on_the_same_cluster() {
    let mut fixture = Fixture::new("nouns");
    let address = fixture.address(0).to_string();
    std::fs::write(fixture.path("password"), "first\n").unwrap();
    let create = format!("mds create -I -P -a {address} -r mds");
    let password = std::fs::File::open(fixture.path("password")).unwrap();
    let created = fixture.command(&words(&create)).stdin(password).output().unwrap();
    assert!(created.status.success(), "{created:?}");
    fixture.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    let mut c = Cluster(fixture);
    c.ok(&format!("cs create -a {address} -r cs -s 72 --segment 8 --ring 1 --cache 1"));
    c.ok("cs configure -r cs -s 80");
    c.0.start("cs", &["csd", "-r", "cs"], "is listening on");
    c.0.wait_servers("nouns", 0, 1);

    check_settings_and_events(&c);
    check_files(&c);
    check_snapshot_limits(&c);
    check_servers(&c);
    check_password(&c);
}

fn check_settings_and_events(c: &Cluster) {
    c.ok("config set cs.scrub.days=7");
    assert_eq!(c.same("config get cs.scrub.days", "get-config cs.scrub.days"), "7\n");
    c.ok("set-config cs.scrub.days=9");
    assert!(c.same("config list", "get-config").contains("cs.scrub.days = 9"));
    c.same("--json config list", "get-config --json");
    c.refused("config get nonsense", "nonsense");
    let events = || c.ok("event list --json");
    wait_until("the event", TIMEOUT, || events().contains("cs.scrub.days was changed to 9")).unwrap();
    assert_eq!(events().lines().next(), c.ok("get-event --json").lines().next());
    c.ok("report create -o report.tar.gz");
    assert!(c.0.path("report.tar.gz").metadata().unwrap().len() > 0);
}

fn check_files(c: &Cluster) {
    c.ok("fs mkdir /dir");
    c.ok("attr set -p /dir durability=sync quota-files=5");
    let text = c.same("attr get -p /dir", "get-attr -p /dir");
    assert!(text.contains("durability=sync") && text.contains("quota-files=5"), "{text}");
    c.same("attr get -p /dir --json", "get-attr -p /dir --json");
    assert!(c.same("fs locks", "locks").contains("0 locks held"));
    c.ok("fs put password /dir/file");
    assert!(c.same("fs revoke -p -R /dir", "revoke -p -R /dir").contains("Files revoked"));
}

fn check_snapshot_limits(c: &Cluster) {
    c.ok("volume create vm --size 16M");
    c.ok("volume snapshot vm@a");
    let space = c.json("volume snapshot-limit vm --size 8M --when-full drop --json");
    assert_eq!(json!([space["size_limit"], space["when_full"]]), json!([8 << 20, "drop"]));
    assert_eq!(c.json("csnap resize vm --size 8M --json"), space);
    let space = c.json("volume snapshot-limit vm --size unlimited --json");
    assert_eq!(json!([space["size_limit"], space["when_full"]]), json!([null, "drop"]));
    c.ok("volume snapshot-priority vm@a -5");
    assert_eq!(c.json("csnap list vm --json")["snapshots"][0]["priority"], -5);
    c.refused("volume snapshot-priority vm 1", "VOLUME@NAME");
    c.refused("volume snapshot-priority vm@b 1", "b`");
    c.refused("volume snapshot-limit missing --size 1G", "`missing`");
    assert!(c.json("--json volume mapped")["mappings"].is_array());
    c.refused("volume unmap vm", "is not mapped");
    let guess = c.0.run(&words("snapshot create vm"));
    assert!(guess.code == Some(2) && guess.text.contains("pstorage volume snapshot"), "{}", guess.text);
}

fn check_servers(c: &Cluster) {
    assert!(c.same("service list", "list-services").contains("1025"));
    assert_eq!(c.json("--json service list -C"), c.json("list-services -C --json"));
    let is_in_maintenance = || c.ok("disk list").contains("maintenance");
    for (start, end) in [("maintenance start --force", "maintenance --end"), ("maintenance --force", "maintenance end")]
    {
        c.ok(&format!("{start} 1025"));
        wait_until("the maintenance", TIMEOUT, is_in_maintenance).unwrap();
        c.ok(&format!("{end} 1025"));
        wait_until("the end of the maintenance", TIMEOUT, || !is_in_maintenance()).unwrap();
    }
    // In the older forms these words are hosts, which this cluster does not have.
    for arguments in ["--end start 1025", "1025 start", "start", "-- start 1025"] {
        c.refused(&format!("maintenance {arguments}"), "`start`");
    }
    for verb in ["start", "end"] {
        c.refused(&format!("maintenance {verb}"), &format!("`pstorage maintenance {verb} HOST`"));
    }
    c.refused("cs remove 1099", "1099");
    c.refused("mds remove 9", "9");
}

fn check_password(c: &Cluster) {
    let succeeds = |line: &str, password: &str| {
        std::fs::write(c.0.path("password"), password).unwrap();
        let input = std::fs::File::open(c.0.path("password")).unwrap();
        c.0.command(&words(line)).stdin(input).output().unwrap().status.success()
    };
    assert!(c.ok("auth revoke stranger").contains("`stranger` is no longer valid"));
    assert!(succeeds("auth change-password -P", "second\n"));
    assert!(succeeds("auth login -P", "second\n") && succeeds("auth-node -P", "second\n"));
    assert!(!succeeds("auth login -P", "first\n"));
}
