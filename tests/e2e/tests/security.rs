//! A cluster with a password, by the commands that people use: who gets in, and who does not any more.

#[allow(dead_code, reason = "other tests use the rest of the yard")]
mod fixture;

use fixture::{PATIENCE, Said, Yard};
use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;
use testkit::process::wait_until;

const NAME: &str = "guarded";

/// Runs a command that reads `input` to its end.
fn feed(y: &Yard, args: &[&str], input: &str) -> Said {
    let begun = Instant::now();
    fs::write(y.at("input"), input).unwrap();
    let out = y.command(args).stdin(File::open(y.at("input")).unwrap()).output().unwrap();
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    Said { code: out.status.code(), text, took: begun.elapsed() }
}
/// From now on commands run on that host.
fn on(y: &mut Yard, host: &str) {
    y.key = Some(y.at(&format!("{host}.key")));
}
fn let_in(y: &mut Yard, host: &str, more: &[&str], password: &str) -> Said {
    on(y, host);
    let b = y.address(0).to_string();
    let args = ["-c", NAME, "-b", &b, "auth-node", "-P", "--host", host];
    feed(y, &args.into_iter().chain(more.iter().copied()).collect::<Vec<_>>(), &format!("{password}\n"))
}

#[test]
fn the_password_lets_hosts_in_and_a_new_one_shuts_them_out() {
    let mut y = Yard::new("trust");
    let a = y.address(0).to_string();
    on(&mut y, "first");
    let make = ["-c", NAME, "make-mds", "-I", "-P", "-a", &a, "-r", "mds"];
    feed(&y, &make, "\n").refused(&["a password has 1 to 1024 bytes"]);
    fs::remove_dir_all(y.at("mds")).unwrap_or_default();
    feed(&y, &make, "old password\n").good();
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");

    // Whoever has not proved it.
    on(&mut y, "second");
    let hint = format!("`pstorage -c {NAME} auth-node`");
    y.ask(NAME, 0, &["status"]).refused(&[&hint]);
    y.ask(NAME, 0, &["fs", "ls", "/"]).refused(&[&hint]);
    y.make_cs(NAME, "cs", 0, 1).refused(&[&hint]);
    let b = y.address(1).to_string();
    y.ask(NAME, 0, &["make-mds", "-a", &b, "-r", "mds2"]).refused(&[&hint]);
    let_in(&mut y, "second", &[], "no password").refused(&["wrong password"]);

    // Who has may run servers, or only use them.
    let_in(&mut y, "second", &[], "old password").good();
    y.make_cs(NAME, "cs", 0, 1).good();
    y.start("cs", &["csd", "-r", "cs"], "listens at");
    let_in(&mut y, "third", &["--client-only"], "old password").good();
    y.make_cs(NAME, "cs2", 0, 2).refused(&["for clients only"]);
    y.wait_servers(NAME, 0, 1);
    fs::write(y.at("letter"), "nobody reads this on the way").unwrap();
    y.ask(NAME, 0, &["fs", "put", "letter", "/letter"]).good();
    assert!(y.ask(NAME, 0, &["fs", "cat", "/letter"]).good().text.contains("nobody reads this"));
    assert!(y.ask(NAME, 0, &["status"]).text.contains("every connection proves both hosts"));

    // Another password: who is connected gets a new key, and old ones are worth nothing.
    let old = fs::read(y.at("second.key")).unwrap();
    fs::write(y.at("stolen.key"), &old).unwrap();
    fs::set_permissions(y.at("stolen.key"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    on(&mut y, "first");
    feed(&y, &["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"], "new password\n").good();
    wait_until("the key of a connected host is new", PATIENCE, || fs::read(y.at("second.key")).unwrap() != old)
        .unwrap();
    for away in ["stolen", "third"] {
        on(&mut y, away);
        y.ask(NAME, 0, &["status"]).refused(&["signed by another authority", &hint]);
    }
    let_in(&mut y, "third", &["--client-only"], "old password").refused(&["wrong password"]);
    let_in(&mut y, "third", &["--client-only"], "new password").good();
    assert!(y.ask(NAME, 0, &["fs", "cat", "/letter"]).good().text.contains("nobody reads this"));
    on(&mut y, "second");
    y.stop("cs");
    y.start("cs", &["csd", "-r", "cs"], "listens at");
    y.stop("mds");
    on(&mut y, "first");
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    y.wait_servers(NAME, 0, 1);

    // A host that is shut out.
    y.ask(NAME, 0, &["auth-node", "--revoke", "second"]).good();
    on(&mut y, "second");
    y.ask(NAME, 0, &["status"]).refused(&["was shut out", &hint]);
    on(&mut y, "first");
    let said = y.ask(NAME, 0, &["status", "--json"]).text;
    for event in
        ["wrong password", "has no key of this cluster", "the password was changed", "host second was shut out"]
    {
        assert_eq!(said.matches(event).count().min(1), 1, "no event says `{event}`: {said}");
    }
}

/// A cluster of one metadata server, as host `first`.
fn alone(name: &str) -> (Yard, String) {
    let mut y = Yard::new(name);
    let a = y.address(0).to_string();
    on(&mut y, "first");
    feed(&y, &["-c", NAME, "make-mds", "-I", "-P", "-a", &a, "-r", "mds"], "old password\n").good();
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    (y, a)
}

#[test]
fn a_change_of_the_password_that_nobody_answers_ends() {
    let (mut y, a) = alone("silent");
    let sessions = |y: &Yard| {
        let said = y.ask(NAME, 0, &["status", "--json"]).text;
        let mut all = serde_json::Deserializer::from_str(&said).into_iter::<serde_json::Value>();
        all.next().unwrap().unwrap()["report"]["sessions"].as_u64().unwrap()
    };
    let before = sessions(&y);
    let mut change = y.command(&["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"]);
    let mut change = change.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // It asks for the password when it has found the cluster.
    wait_until("a command that has found the cluster", PATIENCE, || sessions(&y) > before).unwrap();
    y.process("mds").kill9().unwrap();
    writeln!(change.stdin.take().unwrap(), "new password").unwrap();
    let ended = wait_until("its end", 4 * PATIENCE, || change.try_wait().unwrap().is_some());
    change.kill().unwrap();
    ended.unwrap();
    let out = change.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&out.stderr).into_owned();
    let said = Said { code: out.status.code(), text, took: PATIENCE };
    said.refused(&["no metadata server has said", "auth-node` here with the new password"]);
}

#[test]
fn a_backup_older_than_the_password_says_so_and_how_to_go_on() {
    let (mut y, a) = alone("backup");
    y.stop("mds");
    let copy = |from: &str, to: &str| {
        let done = Command::new("cp").arg("-a").args([y.at(from), y.at(to)]).status().unwrap();
        assert!(done.success(), "cp: {done}");
    };
    copy("mds", "backup");
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    feed(&y, &["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"], "new password\n").good();
    y.stop("mds");
    fs::remove_dir_all(y.at("mds")).unwrap();
    fs::rename(y.at("backup"), y.at("mds")).unwrap();
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    let says = |y: &Yard, what: &str| y.ask(NAME, 0, &["status", "--json"]).text.contains(what);
    wait_until("an event", PATIENCE, || says(&y, "from a backup that is older than the last change of the password"))
        .unwrap();
    let_in(&mut y, "second", &[], "old password").refused(&["no keys are given here"]);
    // What the event says.
    on(&mut y, "first");
    y.stop("mds");
    fs::rename(y.at("first.key"), y.at("away.key")).unwrap();
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    let_in(&mut y, "second", &[], "old password").good();
    y.ask(NAME, 0, &["fs", "ls", "/"]).good();
}

#[test]
fn without_a_password_only_this_host_gets_in_unless_somebody_insists() {
    let mut y = Yard::new("open");
    on(&mut y, "none");
    let make = |more: &[&str]| {
        let args = ["-c", NAME, "make-mds", "-I", "-a", "192.0.2.1", "-r", "mds"];
        y.call(&args.into_iter().chain(more.iter().copied()).collect::<Vec<_>>())
    };
    make(&[]).refused(&["192.0.2.1", "-p", "--no-password"]);
    make(&["--no-password"]).good();
    y.found("plain", "plain", 0);
    y.ask("plain", 0, &["auth-node", "-P"]).refused(&["has no password"]);
    assert!(y.ask("plain", 0, &["status"]).text.contains("only this host reaches it"));
}
