//! Lists the commands of `pstorage --help` under headings, which clap does only for options.

use clap::Command;
use clap::builder::StyledStr;
use std::fmt::Write;

/// Each heading with its commands: everyday ones first, internal ones last.
const GROUPS: [(&str, &str); 9] = [
    ("Everyday commands", "status mount fs volume ha web dev help"),
    ("Monitoring", "top stat get-event jobs locks make-report bench"),
    ("Access to volumes", "map unmap showmapped nbd vhost-user iscsi csnap libvirt-hook csi proxmox"),
    ("Nodes and coordination", "node group lock"),
    ("Settings", "get-attr set-attr encode get-config set-config"),
    (
        "Host setup",
        "init join dissolve host token key discover auth-node make-mds make-cs service list-services advise-configuration configure-cs hwflush-check",
    ),
    ("Maintenance", "disk maintenance rm-cs rm-mds upgrade shutdown startup"),
    ("Repair and recovery", "scrub revoke metadata trash"),
    ("Daemons, usually started as services", "mdsd csd agent ha-manager host-manager"),
];

const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";

/// Returns a definition that serves only to print help. Its commands are hidden, so that clap does not list them again.
pub fn with_groups(root: Command) -> Command {
    // Building adds the `help` command.
    let mut built = root.clone();
    built.build();
    let (heading, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let groups = GROUPS.map(|(title, names)| {
        let mut text = format!("{heading}{title}:{heading:#}");
        for command in names.split(' ').filter_map(|name| built.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
            _ = write!(text, "\n  {literal}{name:width$}{literal:#}  {about}");
        }
        text
    });
    let usage = format!("{literal}{}{literal:#} [OPTIONS] <COMMAND>", root.get_name());
    let root = root.before_help(StyledStr::from(groups.join("\n\n"))).override_usage(usage).help_template(TEMPLATE);
    root.mut_subcommands(|command| command.hide(true))
}
