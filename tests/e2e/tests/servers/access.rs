//! Tests tokens and scoped keys. The clients here speak the protocol themselves, as one that ignores its limits would.

mod directories;
mod messages;
mod peer;
mod scopes;

use crate::fixture::{Fixture, TIMEOUT};
use crate::security::{NAME, run_with_input, single_server_cluster};
use connect::access::redeem;
use serde_json::Value;
use testkit::process::wait_until;
use trust::key::NewKey;
use trust::{Key, Role, Token};

/// A cluster with one server of each kind.
struct Cluster(Fixture);

impl Cluster {
    fn start(name: &str) -> Cluster {
        let (mut fx, _) = single_server_cluster(name);
        fx.make_cs(NAME, "cs", 0, 1).assert_success();
        fx.start("cs", &["csd", "-r", "cs"], "is listening on");
        fx.wait_servers(NAME, 0, 1);
        Cluster(fx)
    }

    /// Runs a command with the server key.
    fn run(&self, command: &str) -> String {
        self.0.run_on_cluster(NAME, 0, &Vec::from_iter(command.split(' '))).assert_success().text.clone()
    }

    fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{command} --json"))).unwrap()
    }

    fn token(&self, options: &str) -> Token {
        self.json(&format!("token create {options}"))["token"].as_str().unwrap().parse().unwrap()
    }

    fn key(&self, name: &str) -> Key {
        Key::read(&self.0.path(&format!("{name}.key"))).unwrap().unwrap()
    }

    /// Returns a key with one right for the volumes `own*`.
    fn scoped_key(&self, right: &str) -> Key {
        let volumes = if right == "monitor" { "" } else { " --volumes own*" };
        self.run(&format!("key create {right} --allow {right}{volumes}"));
        self.key(right)
    }
}

#[test]
fn a_token_fixes_the_role_and_ends_with_a_clear_message() {
    let cluster = Cluster::start("tokens");
    let refusal = |token: &Token, name| format!("{:#}", redeem(token, name, NewKey::generate()).unwrap_err());
    let (once, brief, revoked) =
        (cluster.token("--uses 1"), cluster.token("--expires 1s"), cluster.token("--expires never"));
    let mut client = cluster.token("--role client");
    client.role = Role::Server;
    assert_eq!(redeem(&client, "guest", NewKey::generate()).unwrap().facts.role, Role::Client);
    assert!(refusal(&client, "guest").contains("already has a key with that name"));

    // A host that was interrupted repeats its request.
    let private = NewKey::generate().encode();
    for _ in 0..2 {
        assert_eq!(redeem(&once, "host2", NewKey::decode(&private).unwrap()).unwrap().facts.role, Role::Server);
    }
    assert!(refusal(&once, "host3").contains("used as often as it allows"));
    cluster.run(&format!("token revoke {}", revoked.id()));
    assert!(refusal(&revoked, "host3").contains("was revoked"));
    wait_until("the token to expire", TIMEOUT, || cluster.run("token list").contains("expired")).unwrap();
    assert!(refusal(&brief, "host3").contains("has expired"));

    let keys = cluster.json("key list");
    let listed = |name: &str| keys["keys"].as_array().unwrap().iter().find(|key| key["name"] == name).unwrap().clone();
    assert_eq!(
        (&listed("host2")["role"], &listed("host2")["token"]),
        (&"storage".into(), &once.id().to_string().into())
    );
    assert_eq!(listed("guest")["role"], "client");
    assert!(listed(&connect::host_name())["token"].is_null());

    // The name of a revoked key is free again, but its holder cannot return with its old request.
    cluster.run("key revoke host2");
    assert!(redeem(&once, "host2", NewKey::decode(&private).unwrap()).is_err());
    redeem(&client, "host2", NewKey::generate()).unwrap();

    let address = cluster.0.address(0).to_string();
    run_with_input(&cluster.0, &["-c", NAME, "-b", &address, "auth-node", "--change-password", "-P"], "new\n")
        .assert_success();
    assert!(refusal(&client, "host4").contains("does not know this token"));
}

#[test]
fn a_scoped_key_manages_and_serves_its_volumes_and_no_others() {
    if testkit::prerequisite::can_mount() {
        crate::host_services::run("scoped-keys", include_str!("scoped_keys.sh"));
    }
}

#[test]
fn web_tokens_belong_to_the_cluster_and_end_with_its_password() {
    if testkit::prerequisite::can_mount() {
        crate::host_services::run("web-tokens", concat!(include_str!("web_hosts.sh"), include_str!("web_tokens.sh")));
    }
}

#[test]
fn web_users_belong_to_the_cluster_and_log_in_without_a_quorum() {
    if testkit::prerequisite::has_root() {
        crate::host_services::run("web-users", concat!(include_str!("web_hosts.sh"), include_str!("web_users.sh")));
    }
}

#[test]
fn web_expose_opens_a_port_with_tls_and_a_login() {
    if testkit::prerequisite::has_root() {
        crate::host_services::run("web-expose", concat!(include_str!("web_hosts.sh"), include_str!("web_expose.sh")));
    }
}

#[test]
fn a_restore_keeps_later_revocations() {
    if testkit::prerequisite::can_mount() {
        crate::host_services::run("restored-revocations", include_str!("restored_revocations.sh"));
    }
}

#[test]
fn a_restore_ends_tokens_and_gives_a_lost_key_no_scope() {
    if testkit::prerequisite::can_mount() {
        crate::host_services::run("restored-keys", include_str!("restored_keys.sh"));
    }
}

#[test]
fn two_mounts_share_a_directory_under_a_scoped_key() {
    if testkit::prerequisite::can_mount() {
        crate::host_services::run("scoped-directories", include_str!("scoped_directories.sh"));
    }
}
