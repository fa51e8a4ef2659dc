//! What the users and the administrator of an office do with SMB shares.

use super::{Shares, TIMEOUT, can_share};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use testkit::process::wait_until;

/// `sales USER%PASSWORD COMMANDS` uses the second share of the server.
const SALES: &str = r#"sales() { smbclient -s /dev/null //192.168.0.51/sales -U "$1" -c "$2"; }"#;
/// `connect SHARE USER%PASSWORD NAME` starts a session that lasts, and `send NAME COMMAND` gives it a command.
const SESSIONS: &str = r#"
    connect() {
        mkfifo /run/$3.in; exec 3<>/run/$3.in
        stdbuf -oL smbclient -s /dev/null //192.168.0.51/$1 -U $2 <&3 >/run/$3.out 2>&1 &
    }
    send() { echo "$2" 1<>/run/$1.in; }"#;
/// Opens a file with the rights that Windows asks for to run it.
const EXECUTE: &str = "from samba import credentials
from samba.samba3 import libsmb_samba_internal, param
settings = param.get_context(); settings.load('/dev/null')
user = credentials.Credentials(); user.guess(settings); user.parse_string('ann%own-secret')
libsmb_samba_internal.Conn('192.168.0.51', 'docs', settings, user).create('first', DesiredAccess=0x1000a1, ShareAccess=5)";

impl Shares {
    fn expect_of_sales(&mut self, script: &str, succeeds: bool, text: &str) -> Result<()> {
        self.expect(&format!("{SALES}; {script}"), succeeds, text)
    }

    fn connect(&mut self, share: &str, login: &str, session: &str) -> Result<()> {
        self.admin(&format!("{SESSIONS}; connect {share} {login} {session}"))?;
        self.session_works(session)
    }

    /// The session creates a directory, in whichever share it is. Samba would report an error if that vanished meanwhile.
    fn session_works(&mut self, session: &str) -> Result<()> {
        self.admin(&format!(
            "{SESSIONS}; name=by-{session}-$(date +%s%N); send {session} \"mkdir $name\"
             until test -d office/docs/$name || test -d office/sales/$name; do
                 if grep NT_STATUS /run/{session}.out >&2; then exit 1; fi; sleep 0.1
             done"
        ))
        .map(drop)
    }

    fn session_ends(&mut self, session: &str) -> Result<()> {
        let wait = format!("until grep -q NT_STATUS /run/{session}.out; do send {session} du; sleep 0.2; done");
        self.admin(&format!("{SESSIONS}; {wait}")).map(drop)
    }

    /// Waits until `status` reports that `sales` has no directory, or no longer does.
    fn expect_warning(&mut self, is_expected: bool) -> Result<()> {
        let mut status = String::new();
        let waited = wait_until("a change of the warning", TIMEOUT, || {
            status = self.admin("p status --json || true").unwrap_or_default();
            let Ok(json) = status.parse::<Value>() else { return false };
            let has_it = |warning: &Value| {
                warning["code"] == "share-no-directory" && warning.to_string().contains("share set sales --path")
            };
            json["warnings"].as_array().is_some_and(|all| all.iter().any(has_it) == is_expected)
        });
        waited.map(drop).context(status)
    }

    fn a_name_that_samba_knows_gets_only_its_rights(&mut self) -> Result<()> {
        for (name, uid) in [("none", 1301), ("s-1-1-0", 1302)] {
            self.admin(&format!("echo secret-1 | p share user add docs {name} --uid {uid} --read-only -P"))?;
            self.expect(&format!("smb {name}%secret-1 'get first -'"), true, "from a mount")?;
            self.expect(&format!("smb {name}%secret-1 'put small refused'"), false, "ACCESS_DENIED")?;
        }
        self.admin("test ! -e office/docs/refused; p share user set docs none --read-only no")?;
        self.expect("smb none%secret-1 'put small by-none'", true, "putting")?;
        self.expect("smb s-1-1-0%secret-1 'put small refused'", false, "ACCESS_DENIED")?;
        self.expect("smb ann%secret-1 'put small written'", true, "putting")
    }

    fn a_change_of_a_user_ends_only_that_users_sessions(&mut self) -> Result<()> {
        self.admin(
            "echo secret-1 | p share user add docs bob --uid 1201 -P; install -d -m 770 -g 500 office/docs/team",
        )?;
        self.expect("smb bob%secret-1 'put small team/plan'", false, "ACCESS_DENIED")?;
        self.connect("docs", "bob%secret-1", "before-groups")?;
        self.admin("p share user set docs bob --groups 500")?;
        self.session_ends("before-groups")?;
        self.expect("smb bob%secret-1 'put small team/plan'", true, "putting")?;

        self.connect("docs", "bob%secret-1", "before-reset")?;
        self.admin("echo secret-2 | p share user password docs bob -P")?;
        self.session_ends("before-reset")?;
        self.expect("smb bob%secret-1 ls", false, "LOGON_FAILURE")?;

        self.connect("docs", "bob%secret-2", "before-removal")?;
        self.admin("p share user remove docs bob")?;
        self.session_ends("before-removal")?;
        self.session_works("ann")
    }

    fn a_user_changes_her_password(&mut self) -> Result<()> {
        let change = |old: &str, new: &str| {
            format!("printf '%s\\n' '{old}' '{new}' '{new}' | smbpasswd -c /dev/null -s -r 192.168.0.51 -U ann")
        };
        for (old, new) in [("wrong-secret", "long enough"), ("secret-1", "short1")] {
            ensure!(!self.try_client(&change(old, new))?.0, "{old} has become {new}");
        }
        let awkward = r#"a "b" \n $c ü"#;
        for (old, new, uid) in [("secret-1", awkward, 1400), (awkward, "own-secret", 1401)] {
            let (is_changed, output) = self.try_client(&change(old, new))?;
            ensure!(is_changed, "{output}");
            self.nodes.wait_for(1, "event list", "user ann has chosen a new password")?;
            // This waits until the server has written its files from the definition.
            self.admin(&format!("echo secret-1 | p share user add docs user{uid} --uid {uid} -P"))?;
            self.expect(&format!("smb user{uid}%secret-1 ls"), true, "first")?;
            self.expect(&format!("smb 'ann%{new}' ls"), true, "first")?;
        }
        self.expect("smb ann%secret-1 ls", false, "LOGON_FAILURE")
    }

    fn windows_gets_streams_programs_and_names_in_any_case(&mut self) -> Result<()> {
        self.expect(
            "smb ann%own-secret 'put small Résumé.doc; put small Résumé.doc:Zone.Identifier'",
            true,
            "putting",
        )?;
        self.expect("smb ann%own-secret 'get RÉSUMÉ.DOC:Zone.Identifier mark'; cmp mark small", true, "")?;
        self.admin("install -m 666 /dev/null office/docs/From-Elsewhere")?;
        self.expect("smb ann%own-secret 'put small from-elsewhere'", true, "putting")?;
        self.admin("cd office/docs; test -s From-Elsewhere; test ! -e from-elsewhere")?;
        let own_file = "smbcacls -s /dev/null //192.168.0.51/docs Résumé.doc -U ann%own-secret --maximum-access";
        self.expect(own_file, true, "Maximum access: 0x1f01ff")?;
        self.expect(&format!("/usr/bin/python3 -c \"{EXECUTE}\""), true, "")
    }

    fn a_user_sees_her_quota(&mut self) -> Result<()> {
        self.admin("p attr set --user 1200 office quota-bytes=10M")?;
        self.expect("smb ann%own-secret du", true, "10240 blocks of size 1024")?;
        self.expect("smb none%secret-1 du >du; grep -v 10240 du", true, "blocks of size")
    }

    fn a_share_has_the_versions_of_a_directory_above_it(&mut self) -> Result<()> {
        self.admin("echo old >office/docs/Memo; touch office/private; p fs snapshot /office@monday")?;
        self.admin("echo new >office/docs/Memo")?;
        let version = "$(smb ann%own-secret 'allinfo Memo' | grep -m1 '^@GMT-')";
        self.expect(&format!("v={version}; smb ann%own-secret \"get $v/memo -\""), true, "old")?;
        self.expect("smb ann%own-secret 'get .snapshots/monday/Memo -'", true, "old")?;
        self.expect("smb ann%own-secret 'get .snapshots/monday/private -'", false, "NOT_FOUND")
    }

    fn a_second_share_follows_its_path_and_disturbs_no_other(&mut self) -> Result<()> {
        self.refused("add smb /office/sales --address 192.168.0.51", "--server")?;
        self.admin("echo original >office/sales/ledger; p share add smb /office/sales --server docs")?;
        self.expect_of_sales("sales ann%own-secret 'get ledger -'", true, "original")?;
        self.expect_of_sales("sales s-1-1-0%secret-1 'put small refused'", false, "ACCESS_DENIED")?;
        self.expect("smbclient -s /dev/null -L //192.168.0.51 -U ann%own-secret", true, "sales")?;
        self.refused("remove docs", "also serves `sales`")?;
        self.refused("add nfs /office/sales --address 192.168.0.60 --allow ::1", "exists")?;
        self.refused("set sales --profile basic", "those of share `docs`")?;

        self.connect("sales", "ann%own-secret", "before-rename")?;
        self.admin("p fs snapshot /office@tuesday")?;
        let warning = self.admin("p fs mv /office/sales /office/sales-old 2>&1")?;
        ensure!(warning.contains("share `sales` serves nothing"), "{warning}");
        let sales = self.share("sales")?;
        ensure!(json!([sales["state"], sales["server"], sales["has_directory"]]) == json!(["failed", "docs", false]));
        self.expect_warning(true)?;
        self.session_ends("before-rename")?;
        self.expect_of_sales("sales ann%own-secret ls", false, "BAD_NETWORK_NAME")?;

        self.admin("p share set sales --path /office/sales-old; echo renamed >office/sales-old/ledger")?;
        self.expect_of_sales("sales ann%own-secret 'get ledger -'", true, "renamed")?;
        self.expect_warning(false)?;
        self.admin("p fs mkdir /office/sales; p share set sales --path /office/sales")?;
        let warning = self.admin("p fs rm -r /office/sales; p fs rollback /office@tuesday --yes 2>&1")?;
        ensure!(warning.contains("share `sales` now serves the new directory"), "{warning}");
        self.expect_of_sales("sales ann%own-secret 'get ledger -'", true, "original")?;
        self.session_works("ann")
    }

    fn a_restore_says_what_happens_to_the_share(&mut self) -> Result<()> {
        self.admin(
            "mkdir /run/backups; echo repository-secret | p backup target add local /run/backups -P
             p backup create /office/sales",
        )?;
        let refusal = self.admin("! p backup restore /office/sales 2>&1")?;
        ensure!(refusal.contains("after a rename, the clients of `sales` get nothing until the restore"), "{refusal}");
        let warning = self.admin(
            "echo new >office/sales/ledger; mv office/sales office/damaged; p backup restore /office/sales 2>&1",
        )?;
        ensure!(warning.contains("share `sales` now serves the new directory"), "{warning}");
        self.expect_of_sales("sales ann%own-secret 'get ledger -'", true, "original")
    }

    fn options_and_the_profile_reach_the_server(&mut self) -> Result<()> {
        self.refused("set docs --option 'write ok=yes'", "who has access")?;
        self.refused("set docs --option 'hide dot files=perhaps'", "testparm")?;
        self.admin("p share set docs --option 'veto files=/Memo/' --long-names yes")?;
        self.expect("smb ann%own-secret 'get Memo -'", false, "NOT_FOUND")?;
        self.expect("smb ann%own-secret \"put small $(printf %0255d 0)\"", true, "putting")?;
        self.admin("p share set docs --unset-option 'Veto Files' --profile basic")?;
        self.expect("smb ann%own-secret 'get Memo -'", true, "new")?;
        self.expect("smb ann%own-secret 'put small Memo:stream'", false, "NT_STATUS_OBJECT_")?;
        self.expect(&format!("/usr/bin/python3 -c \"{EXECUTE}\""), false, "Access Denied")?;

        // Samba starts without the module, but refuses every share.
        self.admin("p share set docs --option 'vfs objects=absent'")?;
        self.nodes.wait_for(1, "ha status", "Samba does not serve")?;
        self.admin("p share set docs --unset-option 'vfs objects'; p ha cleanup docs")?;
        self.expect("smb ann%own-secret 'get Memo -'", true, "new")
    }
}

#[test]
fn an_office_uses_several_smb_shares_of_one_server() -> Result<()> {
    if !can_share() {
        return Ok(());
    }
    let mut s = Shares::start("office")?;
    s.admin(
        "mkdir -m 700 office; mkdir -m 777 office/docs office/sales; echo from a mount >office/docs/first
         p share add smb /office/docs --address 192.168.0.51
         echo secret-1 | p share user add docs ann --uid 1200 -P",
    )?;
    s.expect("smb ann%secret-1 ls", true, "first")?;
    // This session has to outlast all changes that concern others.
    s.connect("docs", "ann%secret-1", "ann")?;
    s.a_name_that_samba_knows_gets_only_its_rights()?;
    s.a_change_of_a_user_ends_only_that_users_sessions()?;
    s.a_user_changes_her_password()?;
    s.windows_gets_streams_programs_and_names_in_any_case()?;
    s.a_user_sees_her_quota()?;
    s.a_share_has_the_versions_of_a_directory_above_it()?;
    s.a_second_share_follows_its_path_and_disturbs_no_other()?;
    s.a_restore_says_what_happens_to_the_share()?;
    s.admin("p ha move docs")?;
    s.expect_of_sales("sales ann%own-secret 'get ledger -'", true, "original")?;
    s.expect("smb ann%secret-1 ls", false, "LOGON_FAILURE")?;
    s.admin("p share remove sales")?;
    s.expect_of_sales("sales ann%own-secret ls", false, "BAD_NETWORK_NAME")?;
    s.options_and_the_profile_reach_the_server()
}
