//! Tests host authentication, password changes and revocation through the command line.

use crate::fixture::{CommandOutput, Fixture, TIMEOUT};
use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};
use testkit::process::wait_until;

pub(crate) const NAME: &str = "guarded";

/// Runs a command with `input` as its standard input.
pub(crate) fn run_with_input(fx: &Fixture, args: &[&str], input: &str) -> CommandOutput {
    fs::write(fx.path("input"), input).unwrap();
    let out = fx.command(args).stdin(File::open(fx.path("input")).unwrap()).output().unwrap();
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    CommandOutput { code: out.status.code(), text }
}
/// Makes subsequent commands use the key of `host`.
fn switch_host(fx: &mut Fixture, host: &str) {
    fx.key = Some(fx.path(&format!("{host}.key")));
}
fn authenticate(fx: &mut Fixture, host: &str, more: &[&str], password: &str) -> CommandOutput {
    switch_host(fx, host);
    let b = fx.address(0).to_string();
    let args = ["-c", NAME, "-b", &b, "auth-node", "-P", "--host", host];
    run_with_input(fx, &args.into_iter().chain(more.iter().copied()).collect::<Vec<_>>(), &format!("{password}\n"))
}

#[test]
fn password_admits_hosts_and_changing_it_invalidates_old_keys() {
    let mut fx = Fixture::new("trust");
    let a = fx.address(0).to_string();
    switch_host(&mut fx, "first");
    let make = ["-c", NAME, "make-mds", "-I", "-P", "-a", &a, "-r", "mds"];
    run_with_input(&fx, &make, "\n").assert_error(&["invalid password length", "must be 1 to 1024"]);
    fs::remove_dir_all(fx.path("mds")).unwrap_or_default();
    run_with_input(&fx, &make, "old password\n").assert_success();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");

    // A host that has not authenticated is rejected.
    switch_host(&mut fx, "second");
    let hint = format!("`pstorage -c {NAME} auth login`");
    fx.run_on_cluster(NAME, 0, &["status"]).assert_error(&[&hint]);
    fx.run_on_cluster(NAME, 0, &["fs", "ls", "/"]).assert_error(&[&hint]);
    fx.make_cs(NAME, "cs", 0, 1).assert_error(&[&hint]);
    let b = fx.address(1).to_string();
    fx.run_on_cluster(NAME, 0, &["make-mds", "-a", &b, "-r", "mds2"]).assert_error(&[&hint]);
    authenticate(&mut fx, "second", &[], "no password").assert_error(&["wrong password"]);

    // An authenticated host gets either a server key or a client-only key.
    authenticate(&mut fx, "second", &[], "old password").assert_success();
    fx.make_cs(NAME, "cs", 0, 1).assert_success();
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    authenticate(&mut fx, "third", &["--client-only"], "old password").assert_success();
    fx.make_cs(NAME, "cs2", 0, 2).assert_error(&["has a client-only key"]);
    fx.wait_servers(NAME, 0, 1);
    fs::write(fx.path("letter"), "secret text, encrypted in transit").unwrap();
    fx.run_on_cluster(NAME, 0, &["fs", "put", "letter", "/letter"]).assert_success();
    assert!(fx.run_on_cluster(NAME, 0, &["fs", "cat", "/letter"]).assert_success().text.contains("secret text"));
    assert!(fx.run_on_cluster(NAME, 0, &["status"]).text.contains("all connections are mutually authenticated"));

    // After a password change, connected hosts get new keys and the old keys stop working.
    let old = fs::read(fx.path("second.key")).unwrap();
    fs::write(fx.path("stolen.key"), &old).unwrap();
    fs::set_permissions(fx.path("stolen.key"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    switch_host(&mut fx, "first");
    run_with_input(&fx, &["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"], "new password\n")
        .assert_success();
    wait_until("the connected host to get a new key", TIMEOUT, || fs::read(fx.path("second.key")).unwrap() != old)
        .unwrap();
    for offline in ["stolen", "third"] {
        switch_host(&mut fx, offline);
        fx.run_on_cluster(NAME, 0, &["status"]).assert_error(&["signed by another authority", &hint]);
    }
    authenticate(&mut fx, "third", &["--client-only"], "old password").assert_error(&["wrong password"]);
    authenticate(&mut fx, "third", &["--client-only"], "new password").assert_success();
    assert!(fx.run_on_cluster(NAME, 0, &["fs", "cat", "/letter"]).assert_success().text.contains("secret text"));
    switch_host(&mut fx, "second");
    fx.stop("cs");
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    fx.stop("mds");
    switch_host(&mut fx, "first");
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    fx.wait_servers(NAME, 0, 1);

    // A revoked host is rejected.
    fx.run_on_cluster(NAME, 0, &["auth-node", "--revoke", "second"]).assert_success();
    switch_host(&mut fx, "second");
    fx.run_on_cluster(NAME, 0, &["status"]).assert_error(&["was revoked", &hint]);
    switch_host(&mut fx, "first");
    let output = fx.run_on_cluster(NAME, 0, &["status", "--json"]).text;
    for event in [
        "wrong password",
        "has no key for this cluster",
        "the password was changed",
        "the key of host second was revoked",
    ] {
        assert_eq!(output.matches(event).count().min(1), 1, "no event contains `{event}`: {output}");
    }
}

/// Creates a cluster with one metadata server on host `first`. Returns the fixture and the server's address.
pub(crate) fn single_server_cluster(name: &str) -> (Fixture, String) {
    let mut fx = Fixture::new(name);
    let a = fx.address(0).to_string();
    switch_host(&mut fx, "first");
    run_with_input(&fx, &["-c", NAME, "make-mds", "-I", "-P", "-a", &a, "-r", "mds"], "old password\n")
        .assert_success();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    (fx, a)
}

#[test]
fn password_change_times_out_without_a_metadata_server() {
    let (mut fx, a) = single_server_cluster("silent");
    let sessions = |fx: &Fixture| {
        let output = fx.run_on_cluster(NAME, 0, &["status", "--json"]).text;
        let mut all = serde_json::Deserializer::from_str(&output).into_iter::<serde_json::Value>();
        all.next().unwrap().unwrap()["report"]["sessions"].as_u64().unwrap()
    };
    let before = sessions(&fx);
    let mut change = fx.command(&["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"]);
    let mut change = change.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The command reads the password only after it has connected to the cluster.
    wait_until("the command to connect to the cluster", TIMEOUT, || sessions(&fx) > before).unwrap();
    let (call, reading_stdin) = (format!("/proc/{}/syscall", change.id()), format!("{} 0x0 ", nix::libc::SYS_read));
    // Some kernels do not tell.
    let is_reading = || std::fs::read_to_string(&call).ok().is_none_or(|call| call.starts_with(&reading_stdin));
    wait_until("the command to read the password", TIMEOUT, is_reading).unwrap();
    fx.process("mds").kill9().unwrap();
    writeln!(change.stdin.take().unwrap(), "new password").unwrap();
    let ended = wait_until("the command to exit", 4 * TIMEOUT, || change.try_wait().unwrap().is_some());
    change.kill().unwrap();
    ended.unwrap();
    let out = change.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&out.stderr).into_owned();
    let output = CommandOutput { code: out.status.code(), text };
    output.assert_error(&["waiting for confirmation", "auth login` here with the new password"]);
}

#[test]
fn restoring_a_backup_from_before_a_password_change_explains_recovery() {
    let (mut fx, a) = single_server_cluster("backup");
    fx.stop("mds");
    let copy = |from: &str, to: &str| {
        let done = Command::new("cp").arg("-a").args([fx.path(from), fx.path(to)]).status().unwrap();
        assert!(done.success(), "cp: {done}");
    };
    copy("mds", "backup");
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    run_with_input(&fx, &["-c", NAME, "-b", &a, "auth-node", "--change-password", "-P"], "new password\n")
        .assert_success();
    fx.stop("mds");
    fs::remove_dir_all(fx.path("mds")).unwrap();
    fs::rename(fx.path("backup"), fx.path("mds")).unwrap();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    let status_contains =
        |fx: &Fixture, what: &str| fx.run_on_cluster(NAME, 0, &["status", "--json"]).text.contains(what);
    wait_until("an event", TIMEOUT, || status_contains(&fx, "from a backup made before the last password change"))
        .unwrap();
    authenticate(&mut fx, "second", &[], "old password").assert_error(&["cannot issue keys"]);
    // Follow the recovery steps in the event.
    switch_host(&mut fx, "first");
    fx.stop("mds");
    fs::rename(fx.path("first.key"), fx.path("away.key")).unwrap();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    authenticate(&mut fx, "second", &[], "old password").assert_success();
    fx.run_on_cluster(NAME, 0, &["fs", "ls", "/"]).assert_success();
}

#[test]
fn passwordless_cluster_is_loopback_only_unless_forced() {
    let mut fx = Fixture::new("open");
    switch_host(&mut fx, "none");
    let make = |more: &[&str]| {
        let args = ["-c", NAME, "make-mds", "-I", "-a", "192.0.2.1", "-r", "mds"];
        fx.run(&args.into_iter().chain(more.iter().copied()).collect::<Vec<_>>())
    };
    make(&[]).assert_error(&["192.0.2.1", "-p", "--no-password"]);
    make(&["--no-password"]).assert_success();
    fx.create_cluster("plain", "plain", 0);
    fx.run_on_cluster("plain", 0, &["auth-node", "-P"]).assert_error(&["has no password"]);
    assert!(fx.run_on_cluster("plain", 0, &["status"]).text.contains("reachable only from this host"));
}

#[test]
fn a_client_only_host_uses_and_serves_volumes_but_cannot_administer() {
    if testkit::prerequisite::can_mount() {
        crate::host_services::run("client-only", include_str!("client_only.sh"));
    }
}
