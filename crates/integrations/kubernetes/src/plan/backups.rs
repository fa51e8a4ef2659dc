//! Turns the backup targets and schedules of the chart's values into commands.

use super::restore::Restore;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The entry of a target's Secret that has the repository's password.
const PASSWORD: &str = "password";
/// The entry that has a private CA.
pub const CA_CERTIFICATES: &str = "ca.crt";
const PROXY_VARIABLES: [&str; 3] = ["HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY"];

/// The value `backups`.
#[derive(Deserialize, Default)]
#[serde(default)]
pub struct Declaration {
    pub targets: BTreeMap<String, Target>,
    pub schedules: BTreeMap<String, Schedule>,
    pub restore: Restore,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
pub struct Target {
    pub location: String,
    pub secret: String,
    host_style: bool,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
pub struct Schedule {
    target: Option<String>,
    every: String,
    at: Option<String>,
    keep: Option<String>,
    keep_within: Option<String>,
    rate: Option<String>,
    read_back: Option<String>,
    /// The default is all claims.
    include: Option<Vec<String>>,
    exclude: Vec<String>,
    together: bool,
    /// The default is true, because only the metadata says which claim a volume belongs to.
    metadata: Option<bool>,
}

/// A run of `pstorage` that can be repeated. Only its arguments are free of secrets.
#[derive(Default)]
pub struct Invocation {
    pub arguments: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub input: String,
}

impl Target {
    /// `secret` has the entries of the target's Secret.
    pub fn command(&self, name: &str, secret: &BTreeMap<String, String>) -> Result<Invocation, String> {
        let missing = || format!("the Secret `{}` has no entry `{PASSWORD}`; add it", self.secret);
        let input = secret.get(PASSWORD).ok_or_else(missing)?.clone();
        let mut arguments = vec!["backup", "target", "add", "--password-stdin"];
        arguments.extend(self.host_style.then_some("--host-style"));
        arguments.extend(["--", name, &self.location]);
        let mut variables = secret.clone();
        variables.retain(|name, _| name.starts_with("AWS_") || PROXY_VARIABLES.contains(&name.as_str()));
        Ok(Invocation { arguments: arguments.into_iter().map(String::from).collect(), variables, input })
    }
}

impl Schedule {
    /// `prefix` starts the names of the claims' volumes and directories.
    pub fn command(&self, name: &str, prefix: &str) -> Invocation {
        let mut arguments = Vec::from(["backup", "schedule", "set"].map(String::from));
        arguments.push(format!("--every={}", self.every));
        let options = [
            ("target", &self.target),
            ("at", &self.at),
            ("keep", &self.keep),
            ("keep-within", &self.keep_within),
            ("rate", &self.rate),
            ("read-back", &self.read_back),
        ];
        arguments.extend(options.iter().filter_map(|(option, value)| Some(format!("--{option}={}", value.as_ref()?))));
        arguments.extend(self.exclude.iter().map(|pattern| format!("--exclude={pattern}")));
        arguments.extend(self.together.then(|| "--together".into()));
        arguments.extend(self.metadata.unwrap_or(true).then(|| "--metadata".into()));
        arguments.extend(["--".into(), name.into()]);
        let all_claims = || vec![format!("{prefix}-*"), format!("/kubernetes/{prefix}-*")];
        arguments.extend(self.include.clone().unwrap_or_else(all_claims));
        Invocation { arguments, ..Invocation::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_schedule_covers_all_claims_and_the_metadata_by_default() {
        let line = |value| Schedule::deserialize(value).unwrap().command("daily", "k8s").arguments.join(" ");
        assert_eq!(
            line(json!({ "every": "1d" })),
            "backup schedule set --every=1d --metadata -- daily k8s-* /kubernetes/k8s-*"
        );
        assert_eq!(
            line(
                json!({ "every": "1h", "keep": "7d", "keepWithin": "2d", "include": [], "exclude": ["a"], "metadata": false })
            ),
            "backup schedule set --every=1h --keep=7d --keep-within=2d --exclude=a -- daily"
        );
    }

    #[test]
    fn a_secret_gives_a_target_only_its_password_and_its_credentials() {
        let target = Target { location: "s3://bucket".into(), secret: "keys".into(), host_style: true };
        let secret = |names: &[&str]| names.iter().map(|name| (name.to_string(), "hidden".to_owned())).collect();
        let command = target.command("far", &secret(&["password", "AWS_REGION", "NO_PROXY", "PATH"])).unwrap();
        assert_eq!(command.arguments.join(" "), "backup target add --password-stdin --host-style -- far s3://bucket");
        assert_eq!(Vec::from_iter(command.variables.into_keys()), ["AWS_REGION", "NO_PROXY"]);
        assert_eq!(command.input, "hidden");
        assert!(target.command("far", &secret(&[])).err().unwrap().contains("`keys` has no entry `password`"));
    }
}
