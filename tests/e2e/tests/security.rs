//! Tests host authentication, password changes and revocation through the command line.

#[allow(dead_code, reason = "other tests use the rest of the fixture")]
mod fixture;

use fixture::{PATIENCE, Said, Yard};
use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};
use testkit::process::wait_until;

const NAME: &str = "guarded";

/// Runs a command with `input` as its standard input.
fn feed(fx: &Yard, args: &[&str], input: &str) -> Said {
    fs::write(fx.at("input"), input).unwrap();
    let out = fx.command(args).stdin(File::open(fx.at("input")).unwrap()).output().unwrap();
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    Said { code: out.status.code(), text }
}
/// Makes subsequent commands use the key of `host`.
fn on(fx: &mut Yard, host: &str) {
    fx.key = Some(fx.at(&format!("{host}.key")));
}
fn let_in(fx: &mut Yard, host: &str, more: &[&str], password: &str) -> Said {
    on(fx, host);
    let b = fx.address(0).to_string();
    let args = ["-c", NAME, "-b", &b, "auth-node", "-P", "--host", host];
    feed(fx, &args.into_iter().chain(more.iter().copied()).collect::<Vec<_>>(), &format!("{password}\n"))
}

#[test]
fn password_admits_hosts_and_changing_it_invalidates_old_keys() {
    let mut fx = Yard::new("trust");
    let a = fx.address(0).to_string();
    on(&mut fx, "first");
    let make = ["-c", NAME, "make-mds", "-I", "-P", "-a", &a, "-r", "mds"];
    feed(&fx, &make, "\n").refused(&["invalid password length", "must be 1 to 1024"]);
    fs::remove_dir_all(fx.at("mds")).unwrap_or_default();
    feed(&fx, &make, "old password\n").good();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");

    // A host that has not authenticated is rejected.
    on(&mut fx, "second");
    let hint = format!("`pstorage -c {NAME} auth-node`");
    fx.ask(NAME, 0, &["status"]).refused(&[&hint]);
    fx.ask(NAME, 0, &["fs", "ls", "/"]).refused(&[&hint]);
    fx.make_cs(NAME, "cs", 0, 1).refused(&[&hint]);
    let b = fx.address(1).to_string();
    fx.ask(NAME, 0, &["make-mds", "-a", &b, "-r", "mds2"]).refused(&[&hint]);
    let_in(&mut fx, "second", &[], "no password").refused(&["wrong password"]);

    // An authenticated host gets either a server key or a client-only key.
    let_in(&mut fx, "second", &[], "old password").good();
    fx.make_cs(NAME, "cs", 0, 1).good();
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    let_in(&mut fx, "third", &["--client-only"], "old password").good();
    fx.make_cs(NAME, "cs2", 0, 2).refused(&["has a client-only key"]);
    fx.wait_servers(NAME, 0, 1);
    fs::write(fx.at("letter"), "secret text, encrypted in transit").unwrap();
    fx.ask(NAME, 0, &["fs", "put", "letter", "/letter"]).good();
    assert!(fx.ask(NAME, 0, &["fs", "cat", "/letter"]).good().text.contains("secret text"));
    assert!(fx.ask(NAME, 0, &["status"]).text.contains("all connections are mutually authenticated"));

    // After a password change, connected hosts get new keys and the old keys stop working.
    let old = fs::read(fx.at("second.key")).unwrap();
    fs::write(fx.at("stolen.key"), &old).unwrap();
    fs::set_permissions(fx.at("stolen.key"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    on(&mut fx, "first");
    feed(&fx, &["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"], "new password\n").good();
    wait_until("the connected host to get a new key", PATIENCE, || fs::read(fx.at("second.key")).unwrap() != old)
        .unwrap();
    for offline in ["stolen", "third"] {
        on(&mut fx, offline);
        fx.ask(NAME, 0, &["status"]).refused(&["signed by another authority", &hint]);
    }
    let_in(&mut fx, "third", &["--client-only"], "old password").refused(&["wrong password"]);
    let_in(&mut fx, "third", &["--client-only"], "new password").good();
    assert!(fx.ask(NAME, 0, &["fs", "cat", "/letter"]).good().text.contains("secret text"));
    on(&mut fx, "second");
    fx.stop("cs");
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    fx.stop("mds");
    on(&mut fx, "first");
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    fx.wait_servers(NAME, 0, 1);

    // A revoked host is rejected.
    fx.ask(NAME, 0, &["auth-node", "--revoke", "second"]).good();
    on(&mut fx, "second");
    fx.ask(NAME, 0, &["status"]).refused(&["was revoked", &hint]);
    on(&mut fx, "first");
    let output = fx.ask(NAME, 0, &["status", "--json"]).text;
    for event in
        ["wrong password", "has no key for this cluster", "the password was changed", "host second was shut out"]
    {
        assert_eq!(output.matches(event).count().min(1), 1, "no event contains `{event}`: {output}");
    }
}

/// Creates a cluster with one metadata server on host `first`. Returns the fixture and the server's address.
fn alone(name: &str) -> (Yard, String) {
    let mut fx = Yard::new(name);
    let a = fx.address(0).to_string();
    on(&mut fx, "first");
    feed(&fx, &["-c", NAME, "make-mds", "-I", "-P", "-a", &a, "-r", "mds"], "old password\n").good();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    (fx, a)
}

#[test]
fn password_change_times_out_without_a_metadata_server() {
    let (mut fx, a) = alone("silent");
    let sessions = |fx: &Yard| {
        let output = fx.ask(NAME, 0, &["status", "--json"]).text;
        let mut all = serde_json::Deserializer::from_str(&output).into_iter::<serde_json::Value>();
        all.next().unwrap().unwrap()["report"]["sessions"].as_u64().unwrap()
    };
    let before = sessions(&fx);
    let mut change = fx.command(&["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"]);
    let mut change = change.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The command reads the password only after it has connected to the cluster.
    wait_until("the command to connect to the cluster", PATIENCE, || sessions(&fx) > before).unwrap();
    fx.process("mds").kill9().unwrap();
    writeln!(change.stdin.take().unwrap(), "new password").unwrap();
    let ended = wait_until("the command to exit", 4 * PATIENCE, || change.try_wait().unwrap().is_some());
    change.kill().unwrap();
    ended.unwrap();
    let out = change.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&out.stderr).into_owned();
    let output = Said { code: out.status.code(), text };
    output.refused(&["waiting for confirmation", "auth-node` here with the new password"]);
}

#[test]
fn restoring_a_backup_from_before_a_password_change_explains_recovery() {
    let (mut fx, a) = alone("backup");
    fx.stop("mds");
    let copy = |from: &str, to: &str| {
        let done = Command::new("cp").arg("-a").args([fx.at(from), fx.at(to)]).status().unwrap();
        assert!(done.success(), "cp: {done}");
    };
    copy("mds", "backup");
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    feed(&fx, &["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"], "new password\n").good();
    fx.stop("mds");
    fs::remove_dir_all(fx.at("mds")).unwrap();
    fs::rename(fx.at("backup"), fx.at("mds")).unwrap();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    let status_contains = |fx: &Yard, what: &str| fx.ask(NAME, 0, &["status", "--json"]).text.contains(what);
    wait_until("an event", PATIENCE, || status_contains(&fx, "from a backup made before the last password change"))
        .unwrap();
    let_in(&mut fx, "second", &[], "old password").refused(&["cannot issue keys"]);
    // Follow the recovery steps in the event.
    on(&mut fx, "first");
    fx.stop("mds");
    fs::rename(fx.at("first.key"), fx.at("away.key")).unwrap();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    let_in(&mut fx, "second", &[], "old password").good();
    fx.ask(NAME, 0, &["fs", "ls", "/"]).good();
}

#[test]
fn passwordless_cluster_is_loopback_only_unless_forced() {
    let mut fx = Yard::new("open");
    on(&mut fx, "none");
    let make = |more: &[&str]| {
        let args = ["-c", NAME, "make-mds", "-I", "-a", "192.0.2.1", "-r", "mds"];
        fx.call(&args.into_iter().chain(more.iter().copied()).collect::<Vec<_>>())
    };
    make(&[]).refused(&["192.0.2.1", "-p", "--no-password"]);
    make(&["--no-password"]).good();
    fx.found("plain", "plain", 0);
    fx.ask("plain", 0, &["auth-node", "-P"]).refused(&["has no password"]);
    assert!(fx.ask("plain", 0, &["status"]).text.contains("reachable only from this host"));
}
