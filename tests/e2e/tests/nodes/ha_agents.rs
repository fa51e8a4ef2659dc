//! What resource agents expect of the manager and of Pacemaker's tools.

use crate::*;
use anyhow::ensure;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use testkit::manual_cluster::NAME;
use testkit::prerequisite::has;

const TOOLS: [&str; 7] =
    ["attrd_updater", "cibadmin", "crm_attribute", "crm_mon", "crm_node", "crm_resource", "crm_simulate"];
/// Logs its calls to `calls`, and after each runs the script `RESOURCE-ACTION` if the test has written one.
const AGENT: &str = r#"#!/bin/sh
node=$OCF_RESKEY_CRM_meta_on_node action=$1
state=$OCF_ROOT/$OCF_RESOURCE_INSTANCE.$node
case $1 in
start | demote) echo 0 >"$state"; [ -z "$OCF_RESKEY_CRM_meta_promotable" ] || crm_master -v 5 ;;
promote) echo 8 >"$state" ;;
stop) rm -f "$state" ;;
monitor) exit "$(cat "$state" 2>/dev/null || echo 7)" ;;
notify) action=$OCF_RESKEY_CRM_meta_notify_type-$OCF_RESKEY_CRM_meta_notify_operation ;;
validate-all) [ "$OCF_RESKEY_port" != none ] || { echo 'ocf-exit-reason:the port is not a number' >&2; exit 6; }; exit ;;
meta-data) exec echo '<resource-agent name="Logger"><version>1.1</version><parameters><parameter name="port"/>
    <parameter name="level" reloadable="1"/></parameters><actions><action name="reload-agent"/></actions></resource-agent>' ;;
esac
echo $OCF_RESOURCE_INSTANCE $action $node $OCF_RESKEY_level >>"$OCF_ROOT/calls"
[ ! -e "$OCF_ROOT/$OCF_RESOURCE_INSTANCE-$action" ] || . "$OCF_ROOT/$OCF_RESOURCE_INSTANCE-$action"
"#;

/// The nodes `a` and `b`, with [`AGENT`] installed as `ocf:test:Logger`.
struct Nodes(ManualCluster);

fn pairs(element: &str, id: &str, pairs: &[(&str, &str)]) -> String {
    let pair = |(name, value): &(&str, &str)| format!(r#"<nvpair id="{id}-{name}" name="{name}" value="{value}"/>"#);
    format!(r#"<{element} id="{id}-{element}">{}</{element}>"#, pairs.iter().map(pair).collect::<String>())
}

fn primitive(id: &str, parameters: &[(&str, &str)], meta: &[(&str, &str)]) -> String {
    let (parameters, meta) = (pairs("instance_attributes", id, parameters), pairs("meta_attributes", id, meta));
    format!(r#"<primitive id="{id}" class="ocf" provider="test" type="Logger">{parameters}{meta}</primitive>"#)
}

fn promotable(id: &str) -> String {
    let meta = pairs("meta_attributes", &format!("{id}s"), &[("promotable", "true"), ("notify", "true")]);
    format!(r#"<clone id="{id}s">{meta}{}</clone>"#, primitive(id, &[("level", "1")], &[]))
}

impl Nodes {
    fn start(test: &str) -> Result<Nodes> {
        let dir = std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id()));
        let mut c = ManualCluster::new(&dir, fixture::program())?;
        c.create(1, 1, "1:1")?;
        c.ok(&format!("set-config mds.failover.budget={LONG_BUDGET_MS}"))?;
        c.sh("mkdir -p bin ocf/resource.d/test")?;
        TOOLS.iter().try_for_each(|tool| std::os::unix::fs::symlink(c.program(), c.path("bin").join(tool)))?;
        for node in ["a", "b"] {
            let mut agent = c.command(&format!("agent --simulated --node {node} -a {}", c.address(1)));
            agent.env("OCF_ROOT", c.path("ocf")).env("PATH", format!("{}:/usr/bin:/bin", c.path("bin").display()));
            c.spawn_command(node, agent)?.wait_for("has joined", 0, TIMEOUT)?;
        }
        let nodes = Nodes(c);
        nodes.install("ocf/resource.d/test/Logger", AGENT)?;
        // Both nodes must be there for the first plan of a test's resources.
        nodes.import("")?;
        wait_for_managers(&nodes.0)?;
        Ok(nodes)
    }

    fn install(&self, path: &str, script: &str) -> Result<()> {
        std::fs::write(self.0.path(path), script)?;
        Ok(std::fs::set_permissions(self.0.path(path), std::fs::Permissions::from_mode(0o755))?)
    }

    /// Runs a script on the node `a`, and returns both of its outputs.
    fn sh(&self, script: &str) -> Result<String> {
        self.0.sh(&format!(
            "export PSTORAGE_NAME={NAME} PSTORAGE_NODE=a OCF_ROOT=$PWD/ocf PATH=$PWD/bin:$PATH; exec 2>&1; {script}"
        ))
    }

    fn expect(&self, script: &str, text: &str) -> Result<()> {
        let output = self.sh(script)?;
        ensure!(output.contains(text), "`{script}` printed {output}");
        Ok(())
    }

    fn wait_for(&self, script: &str, text: &str) -> Result<()> {
        let _ = wait_until(script, TIMEOUT, || self.expect(script, text).is_ok());
        self.expect(script, text)
    }

    fn import(&self, resources: &str) -> Result<String> {
        let sections = format!("<crm_config/><nodes/><resources>{resources}</resources><constraints/>");
        std::fs::write(self.0.path("cib.xml"), format!("<cib><configuration>{sections}</configuration></cib>"))?;
        self.sh("pstorage ha import --replace cib.xml")
    }

    /// Waits until nothing is left to do, and returns the calls since the last time.
    fn take_calls(&self) -> Result<String> {
        let is_settled = |all: &Vec<Value>| all.iter().all(|resource| resource["settled"] == true);
        wait_json(&self.0, "ha status", |status| status["resources"].as_array().is_some_and(is_settled))?;
        self.sh("touch ocf/calls; cat ocf/calls; rm ocf/calls")
    }

    fn promoted_node(&self) -> Result<String> {
        self.wait_for("crm_mon -1", "Promoted")?;
        self.sh("crm_mon -1 | awk '/: Promoted/ { printf $NF }'")
    }
}

#[test]
fn notifications_follow_an_action_that_changes_the_configuration() -> Result<()> {
    let nodes = Nodes::start("ha-notify")?;
    for action in ["start", "promote", "demote"] {
        nodes.install(&format!("ocf/db-{action}"), &format!("crm_attribute -n last-{action} -v $node"))?;
    }
    nodes.install("ocf/db-post-promote", "echo $OCF_RESKEY_CRM_meta_notify_active_uname >$OCF_ROOT/active")?;
    nodes.import(&promotable("db"))?;
    let (first, calls) = (nodes.promoted_node()?, nodes.take_calls()?);
    ensure!(["post-promote a", "post-promote b"].iter().all(|call| calls.matches(call).count() == 1), "{calls}");
    ensure!(calls.contains("post-start a") && calls.contains("post-start b"), "{calls}");
    nodes.expect("xargs -n 1 <ocf/active | sort | xargs", "a b")?;

    nodes.expect("crm_resource -r dbs --ban --promoted", &format!("will not be promoted on {first}"))?;
    let calls = nodes.take_calls()?;
    let expected = ["post-demote a", "post-demote b", "post-promote a", "post-promote b"];
    ensure!(expected.iter().all(|call| calls.matches(call).count() == 1), "{calls}");
    ensure!(nodes.promoted_node()? != first && calls.rfind("post-demote") < calls.find("db promote"), "{calls}");
    Ok(())
}

#[test]
fn a_node_changes_the_transient_attributes_of_another() -> Result<()> {
    let mut nodes = Nodes::start("ha-attributes")?;
    nodes.install("ocf/db-start", "echo $PPID >$OCF_ROOT/worker.$node")?;
    nodes.import(&promotable("db"))?;
    let (first, export) = (nodes.promoted_node()?, nodes.sh("pstorage ha export")?);
    nodes.expect(
        "crm_attribute -l reboot -N B -n state -v 'in sync'; attrd_updater -Q -N b -n state",
        r#"value="in sync""#,
    )?;
    nodes.wait_for("PSTORAGE_NODE=b crm_attribute -t status -l reboot -n state -q", "in sync")?;
    nodes.expect("attrd_updater -n state -Q || echo $?", "105")?;
    // The node's own later change prevails.
    nodes.sh("PSTORAGE_NODE=b attrd_updater -n state -U own --lifetime reboot")?;
    nodes.wait_for("attrd_updater -Q -A -n state", r#"name="state" host="b" value="own""#)?;
    nodes.expect("crm_mon -1 -A | tr -s ' '", "* Node: b:\n * master-db : 5\n * state : own")?;
    let query = r#"cibadmin -Q --xpath "//node_state[@crmd='online']//nvpair[@name='state']""#;
    nodes.expect(query, r#"name="state" value="own"/>"#)?;
    nodes.expect("attrd_updater -n state -N b -D; attrd_updater -n state -N b -Q || echo $?", "105")?;
    nodes.expect("! attrd_updater -n state -N c -U 1", "there is no HA node `c`")?;

    let other = if first == "a" { "b" } else { "a" };
    nodes.sh(&format!("PSTORAGE_NODE={other} crm_attribute -p db -N {first} -v -INFINITY"))?;
    nodes.wait_for("crm_mon -1", &format!("Promoted {other}"))?;
    ensure!(nodes.sh("pstorage ha export")? == export, "a transient attribute has changed the configuration");

    // A node that hangs does not hold up the change, which counts although the node has not applied it.
    let worker = nodes.sh("cat ocf/worker.b")?;
    let change = "attrd_updater -n late -N b -U 1 && attrd_updater -n late -N b -Q";
    nodes.expect(&format!("kill -STOP {0}; {change} || true; kill -CONT {0}", worker.trim()), r#"value="1""#)?;
    nodes.wait_for("PSTORAGE_NODE=b attrd_updater -n late -Q", r#"value="1""#)?;
    nodes.0.stop("b")?;
    nodes.wait_for("crm_attribute -l reboot -N b -n state -v gone", "b is offline")?;
    nodes.expect("crm_attribute -l reboot -N b -n master-db -G || echo $?", "105")
}

#[test]
fn the_tools_take_the_options_that_stock_agents_use() -> Result<()> {
    let nodes = Nodes::start("ha-tools")?;
    nodes.import(&(promotable("db") + &primitive("app", &[], &[])))?;
    nodes.promoted_node()?;
    for (script, text) in [
        ("crm_resource -r db --meta -g notify", "true"),
        ("crm_attribute -t rsc_defaults -n priority -v 4; crm_resource -r app -m -g priority", "4"),
        (
            "crm_resource -r app -z -p cpu -v 2; crm_resource -Q -r app -z -g cpu; crm_resource -r app -g cpu || echo $?",
            "2\ncrm_resource: app has no attribute `cpu`\n105",
        ),
        (
            "crm_resource --resource=app --utilization --delete-parameter=cpu; crm_resource -r app -z -g cpu || echo $?",
            "105",
        ),
        (
            "crm_attribute -t nodes --node b -z -n cpu -v 8; cibadmin -Q -A //node/utilization",
            r#"name="cpu" value="8""#,
        ),
        (
            "crm_attribute -n x -v 1; pstorage ha export >before; crm_attribute -n x -v 1; pstorage ha export | cmp before && echo same",
            "same",
        ),
        ("crm_resource -r db -W -Q | sort | xargs", "a b"),
        ("crm_node -l -p", "a b"),
        ("$(find etc -path '*a.ha/bin/pacemakerd') -$", "Pacemaker 2."),
        ("crm_mon -1 -n", "  * Node b: online:\n    * Resources:\n      * db (ocf:test:Logger): "),
        ("crm_mon -1X | sed -n '1p;$p'", "<crm_mon version=\"2.1.5\">\n</crm_mon>"),
        ("crm_mon --as-xml", r#"<attribute name="master-db" value="5"/>"#),
        ("crm_mon -h", "Usage: crm_mon"),
        ("crm_mon -p pid -d -i 1 -n -r -h page.html; kill $(cat pid) && echo killed", "killed"),
        ("crm_mon -1 -h once.html; cat once.html", "app (ocf:test:Logger): Started"),
        ("cibadmin -Q -l -o resources | sed -n '1p;$p'", "<resources>\n</resources>"),
        ("cibadmin -Q --xpath //node_state/@uname | grep -v '^   ' | cut -c 1-13", "<xpath-query>\n  <node_state"),
        ("cibadmin -Q --xpath //bundle || echo $?", "105"),
        ("! cibadmin -Q --xpath //a:node", "has no namespaces"),
        (r#"cibadmin -Q -A "/descendant::primitive[@id!='a:b' and @id='app']""#, r#"<primitive id="app""#),
        ("! cibadmin -Q --xpath '//['", "invalid XPath expression"),
        (
            "cibadmin -Q -o rsc_defaults | sed 's/\"4\"/\"6\"/' | cibadmin -R -o rsc_defaults -p; crm_resource -r db -m -g priority",
            "6",
        ),
        ("! echo '<nodes/>' | cibadmin -R -o resources -p", "is not a <resources> element"),
        ("crm_simulate -Ls", "app allocation score on b: "),
    ] {
        nodes.expect(script, text)?;
    }

    nodes.take_calls()?;
    let home = nodes.sh("crm_resource -r app -W -Q")?.trim().to_owned();
    nodes.install("ocf/app-stop", "until [ -e $OCF_ROOT/go ]; do sleep 0.1; done")?;
    nodes.sh("crm_resource -B -r app -Q")?;
    nodes.wait_for(&format!("crm_resource --list-operations -N {home} | grep app_stop_0"), "pending")?;
    nodes.expect("crm_simulate -L | sed 1,/^Transition.Summary:/d; touch ocf/go", "app")?;
    ensure!(!nodes.take_calls()?.contains(&format!("app start {home}")));
    nodes.expect("crm_resource -r app -O | grep app_start_0", "complete")?;
    nodes.expect("cibadmin -Q -o constraints; crm_resource -r app --clear", &format!("cli-ban-app-on-{home}"))?;
    nodes.expect("cibadmin -Q -o constraints", "<constraints/>")?;

    // Without a monitor, only a refresh notices that it has stopped.
    nodes.sh("rm ocf/app.?; crm_resource --refresh")?;
    ensure!(nodes.take_calls()?.contains("app start"));
    nodes.install("ocf/app-start", "exit 1")?;
    nodes.sh("rm ocf/app.?; crm_resource -r app --refresh")?;
    nodes.wait_for("crm_mon -1 -f", "* app: fail-count=INFINITY")
}

#[test]
fn a_restart_keeps_the_node_and_leaves_nothing_in_the_configuration() -> Result<()> {
    let nodes = Nodes::start("ha-restart")?;
    let members = ["disk", "app", "proxy"].map(|id| primitive(id, &[], &[])).concat();
    nodes.import(&format!(r#"<group id="web">{members}</group>{}"#, promotable("db")))?;
    nodes.promoted_node()?;
    nodes.sh("pstorage ha move web b")?;
    nodes.take_calls()?;
    ensure!(nodes.0.json("ha restart web")?["node"] == "b");
    ensure!(nodes.take_calls()? == "proxy stop b\napp stop b\ndisk stop b\ndisk start b\napp start b\nproxy start b\n");
    nodes.expect("crm_resource -r app --restart", "app: running on b")?;
    ensure!(nodes.take_calls()? == "proxy stop b\napp stop b\napp start b\nproxy start b\n");
    nodes.sh("pstorage ha restart dbs --on b")?;
    let calls = nodes.take_calls()?;
    ensure!(calls.contains("db stop b") && calls.contains("db start b") && !calls.contains("db stop a"), "{calls}");
    ensure!(!nodes.sh("pstorage ha export")?.contains("cli-restart"));
    nodes.0.refused("ha restart web --on a", "web is not running on a")?;

    // The stop kills the command, which therefore never takes its change back.
    nodes
        .install("ocf/proxy-stop", "until kill -9 $(cat $OCF_ROOT/pid); do sleep 0.1; done; rm $OCF_ROOT/proxy-stop")?;
    nodes.sh(&format!("\"$0\" -c {NAME} ha restart proxy --timeout 10s & echo $! >ocf/pid; ! wait $!"))?;
    nodes.wait_for("cat ocf/calls", "proxy start b")?;
    nodes.sh("pstorage ha stop web")?;
    nodes.0.refused("ha restart web", "web is not running; start it")
}

#[test]
fn only_a_change_of_a_reloadable_parameter_is_reloaded() -> Result<()> {
    let nodes = Nodes::start("ha-reload")?;
    nodes.import(&promotable("db"))?;
    let promoted = nodes.promoted_node()?;
    nodes.take_calls()?;
    nodes.sh("crm_resource -r db -p level -v 2")?;
    let calls = nodes.take_calls()?;
    ensure!(
        calls.lines().count() == 2
            && ["a", "b"].iter().all(|node| calls.contains(&format!("db reload-agent {node} 2"))),
        "{calls}"
    );
    ensure!(nodes.promoted_node()? == promoted);

    // The stop has the reloaded parameters.
    nodes.sh("crm_resource -r db -p port -v 80")?;
    let calls = nodes.take_calls()?;
    ensure!(calls.contains("db stop a 2") && calls.contains("db start a 2") && !calls.contains("reload"), "{calls}");

    let promoted = nodes.promoted_node()?;
    nodes.take_calls()?;
    nodes.install("ocf/db-reload-agent", "exit 1")?;
    nodes.sh("crm_resource -r db -p level -v 3")?;
    let calls = nodes.take_calls()?;
    let expected = [format!("db demote {promoted}"), "db stop a 2".into(), "db start a 3".into()];
    ensure!(expected.iter().all(|call| calls.contains(call)), "{calls}");
    nodes.expect("pstorage ha history db", "reload of db on a failed")
}

#[test]
fn debians_dummy_agent_is_reloaded() -> Result<()> {
    if !has("resource-agents", std::fs::exists("/usr/lib/ocf/resource.d/heartbeat/Dummy")?) {
        return Ok(());
    }
    let nodes = Nodes::start("ha-stock-reload")?;
    nodes.sh("ln -s /usr/lib/ocf/lib ocf; ln -s /usr/lib/ocf/resource.d/heartbeat ocf/resource.d")?;
    let dummy =
        primitive("app", &[("fake", "1")], &[]).replace(r#""test" type="Logger""#, r#""heartbeat" type="Dummy""#);
    ensure!(!nodes.import(&dummy)?.contains("warning: app"));
    nodes.sh("crm_resource -r app -p fake -v 2")?;
    nodes.wait_for("pstorage ha history app", "reload of app")?;
    nodes.take_calls()?;
    ensure!(!nodes.sh("pstorage ha history app")?.contains("stop of app"));
    Ok(())
}

#[test]
fn agents_check_their_parameters_and_their_messages_are_logged() -> Result<()> {
    let mut nodes = Nodes::start("ha-messages")?;
    nodes.install("ocf/app-start", r"printf 'INFO: first\nWARNING: second \033[2J\n' >&2")?;
    nodes.install("ocf/bad-start", r"printf 'ERROR: the cause\nERROR: the effect\n' >&2; exit 1")?;
    let output =
        nodes.import(&(primitive("app", &[("levle", "1")], &[]) + &primitive("bad", &[("port", "none")], &[])))?;
    for text in
        ["app has the parameter `levle`", "the agent of bad rejects its parameters on this host: the port is not"]
    {
        ensure!(output.contains(text), "{output}");
    }
    nodes.expect("crm_resource -r app --validate", "app is valid")?;
    nodes.expect("crm_resource -r bad --validate || echo $?", "the port is not a number\n6")?;
    let log = nodes.0.process("a")?.output()? + &nodes.0.process("b")?.output()?;
    for text in
        ["start of app: INFO: first", r"start of app: WARNING: second \", "start of bad: ERROR: the cause", "`levle`"]
    {
        ensure!(log.contains(text), "{text} is missing in {log}");
    }
    ensure!(!log.contains("\x1b[2J"));
    Ok(())
}

#[test]
fn a_fence_device_with_the_action_off_does_not_reboot() -> Result<()> {
    let nodes = Nodes::start("ha-fence-action")?;
    nodes.install("bin/fence_logger", "#!/bin/sh\ngrep ^action= >>$OCF_ROOT/actions\n")?;
    nodes.install("ocf/app-stop", "rm $OCF_ROOT/app-stop; exit 1")?;
    let parameters = pairs("instance_attributes", "switch", &[("action", "off"), ("pcmk_host_list", "a b")]);
    let device = format!(r#"<primitive id="switch" class="stonith" type="fence_logger">{parameters}</primitive>"#);
    nodes.import(&(device + &primitive("app", &[], &[])))?;
    nodes.sh("pstorage ha stop app --no-wait")?;
    nodes.wait_for("pstorage ha history", "fenced")?;
    nodes.expect("sort -u ocf/actions | xargs; echo end", "action=monitor action=off\nend")
}

#[test]
fn a_resource_that_has_failed_everywhere_is_retried_if_its_failures_expire() -> Result<()> {
    let nodes = Nodes::start("ha-retry")?;
    for id in ["app", "fatal"] {
        nodes.install(&format!("ocf/{id}-start"), "[ -e $OCF_ROOT/repaired ]")?;
    }
    nodes.import(&(primitive("app", &[], &[("failure-timeout", "1h")]) + &primitive("fatal", &[], &[])))?;
    nodes.wait_for("[ $(grep -c 'app start' ocf/calls) -gt 2 ] && echo retried", "retried")?;
    nodes.sh("touch ocf/repaired")?;
    wait_json(&nodes.0, "ha status", |status| status["resources"][0]["state"] == "running")?;
    ensure!(nodes.take_calls()?.matches("fatal start").count() == 2);
    Ok(())
}

#[test]
fn a_service_that_fails_its_health_check_is_restarted() -> Result<()> {
    let nodes = Nodes::start("ha-health")?;
    let (c, listener) = (&nodes.0, std::net::TcpListener::bind("127.0.0.1:0")?);
    let (server, status) = (listener.local_addr()?, c.path("status"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 1024];
            let is_known = stream.read(&mut request).is_ok() && request.starts_with(b"GET /health?full HTTP/1.");
            let status = std::fs::read_to_string(&status).ok().filter(|_| is_known).unwrap_or("404".into());
            let _ = write!(stream, "HTTP/1.1 {} Status\r\n\r\n", status.trim());
        }
    });
    // Each start repairs what the test breaks.
    let dir = c.path("").display().to_string();
    nodes.install(
        "server",
        &format!(
            "#!/bin/sh\ncd {dir}; rm -f ready; echo >>starts; sleep 0.5; echo 204 >status; touch ready; exec sleep 999"
        ),
    )?;
    let checks = format!(
        "--check-tcp {server} --check-http 'http://{server}/health?full' --check-command 'test -e {dir}/ready'"
    );
    nodes.expect(&format!("pstorage ha add web {checks} --check-interval 1s -- ./server; ls"), "ready")?;
    for (fault, reason, starts) in
        [("echo 503 >status", "returned the status 503", "2"), ("rm ready", "check command: exited", "3")]
    {
        nodes.sh(fault)?;
        nodes.wait_for("pstorage ha history web", reason)?;
        nodes.wait_for("wc -l <starts", starts)?;
        nodes.take_calls()?;
    }
    let closed = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    c.refused(&format!("ha add deaf --check-tcp {closed} --start-timeout 4s -- sleep 999"), "cannot connect to")?;
    for (option, text) in [("--check-tcp :80", "HOST:PORT"), ("--check-http https://localhost/", "for HTTPS")] {
        ensure!(c.run(&format!("ha add other {option} -- true"))?.stderr.contains(text));
    }
    nodes.sh("pstorage ha remove deaf; pstorage ha remove web").map(drop)
}

#[test]
fn debians_redis_agent_keeps_its_rows_through_a_failover_and_a_move() -> Result<()> {
    let can_unshare = std::process::Command::new("unshare").args(["-nmpf", "true"]).status()?.success();
    let is_installed = ["/usr/bin/redis-server", "/usr/lib/ocf/resource.d/heartbeat/redis"].map(std::fs::metadata);
    if !(has("root and namespaces", can_unshare)
        && has("redis-server and resource-agents", is_installed.iter().all(Result::is_ok)))
    {
        return Ok(());
    }
    // The test takes the program that is beside its own.
    fixture::program();
    let mut test = std::process::Command::new(env!("CARGO_BIN_EXE_e2e"));
    let output = test.args(["ha-databases", "--only", "redis"]).env_remove("CARGO").output()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "{stdout}{stderr}");
    Ok(())
}
