//! What is stored about a target. It has the same form in a host's file and in the cluster.

use super::{NewTarget, Placement};
use crate::error::classify;
use crate::location::Location;
use crate::progress::Retries;
use anyhow::{Context, Result, anyhow};
use backup_repository::Id;
use backup_target::{Addressing, Credentials, Directory, S3, S3Config, Secret};
use serde::{Deserialize, Serialize};
use session::ensure_as;
use session::observer::Observer;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

const VERSION: u32 = 1;
/// A larger file is a system's bundle, which every host has. Only its path is stored.
const CA_CERTIFICATES_MAX: usize = 32 << 10;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    version: u32,
    /// In restic's notation.
    pub location: String,
    host_style: bool,
    password: String,
    /// The variables that were used when the target was added.
    variables: BTreeMap<String, String>,
    /// In PEM format. They replace the file that the variables name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ca_certificates: Option<String>,
    /// The same path can be another directory on another host.
    #[serde(default)]
    pub repository: Option<Id>,
    /// See [`Placement::Host`].
    #[serde(default, rename = "local")]
    pub is_local: bool,
    /// Grows each time that the target is added. It is 0 in the records of release 0.4.
    #[serde(default)]
    pub revision: u64,
}

/// A value from a downloaded file or a Kubernetes secret often has a line end or a byte order mark.
fn trim(value: &str) -> String {
    value.trim_start_matches('\u{feff}').trim().into()
}

impl Record {
    /// The result has no password yet.
    pub fn new(new: &NewTarget) -> Result<Record> {
        let variables = RefCell::new(BTreeMap::new());
        let mut ca_certificates = new.ca_certificates.map(String::from);
        ensure_as!(
            InvalidInput,
            ca_certificates.as_ref().is_none_or(|text| text.len() <= CA_CERTIFICATES_MAX),
            "the CA certificates must not exceed 32 KiB; give only those of the private CA"
        );
        let (location, host_style) = match Location::parse(new.location)? {
            Location::Directory(path) => {
                (path.to_str().context("the directory's path is not UTF-8")?.to_owned(), false)
            }
            Location::S3 { endpoint, bucket, prefix } => {
                let record = |name: &str, value: &str| _ = variables.borrow_mut().insert(name.into(), value.into());
                let lookup =
                    |name: &str| (new.variables)(name).map(|value| trim(&value)).inspect(|value| record(name, value));
                let config = S3Config::from_variables(endpoint.as_deref(), &bucket, &lookup).map_err(classify)?;
                if let Some(file) = config.ca_file.as_ref().filter(|_| ca_certificates.is_none()) {
                    // Later commands run in other directories, and on other hosts.
                    record("AWS_CA_BUNDLE", &std::path::absolute(file)?.to_string_lossy());
                    ca_certificates =
                        std::fs::read_to_string(file).ok().filter(|text| text.len() <= CA_CERTIFICATES_MAX);
                }
                let location = format!("s3:{}/{bucket}/{prefix}", config.endpoint.trim_end_matches('/'));
                (location.trim_end_matches('/').to_owned(), new.is_host_style || config.addressing == Addressing::Host)
            }
        };
        Ok(Record {
            version: VERSION,
            location,
            host_style,
            password: String::new(),
            variables: variables.into_inner(),
            ca_certificates,
            repository: None,
            is_local: new.placement == Placement::Host,
            revision: 0,
        })
    }

    /// `place` names the record in errors.
    pub fn decode(stored: &[u8], place: &str) -> Result<Record> {
        // The parser's message could quote a secret.
        let record: Record = serde_json::from_slice(stored)
            .map_err(|e| anyhow!("{place} is invalid at line {}; remove the target and add it again", e.line()))?;
        ensure_as!(Unsupported, record.version == VERSION, "{place} needs a newer release of pstorage");
        Ok(record)
    }

    /// Whether this has later credentials for the same location. A restore of the metadata brings back earlier ones.
    ///
    /// A record without a revision may have just been written by release 0.4, so nothing supersedes it.
    pub fn supersedes(&self, other: &Record) -> bool {
        self.location == other.location && other.revision > 0 && self.revision > other.revision
    }

    /// Returns `None` unless the credentials have a session token.
    pub fn temporary_credentials(&self) -> Option<Credentials> {
        let secret = |name| self.variables.get(name).filter(|value| !value.is_empty()).cloned().map(Secret::new);
        Some(Credentials {
            access_key: secret("AWS_ACCESS_KEY_ID")?,
            secret_key: secret("AWS_SECRET_ACCESS_KEY")?,
            session_token: Some(secret("AWS_SESSION_TOKEN")?),
        })
    }

    pub fn password(&self) -> Secret {
        Secret::new(self.password.clone())
    }

    pub fn set_repository(&mut self, id: Id, password: &Secret) {
        (self.repository, self.password) = (Some(id), password.expose().into());
    }

    pub fn connect(&self, observer: Arc<dyn Observer>) -> Result<Arc<dyn backup_target::Target>> {
        match Location::parse(&self.location)? {
            Location::Directory(path) => Ok(Arc::new(Directory::new(path))),
            Location::S3 { endpoint, bucket, prefix } => {
                let lookup = |name: &str| self.variables.get(name).cloned();
                let config = S3Config::from_variables(endpoint.as_deref(), &bucket, &lookup).map_err(classify)?;
                let addressing = if self.host_style { Addressing::Host } else { Addressing::Path };
                let ca_certificates = self.ca_certificates.clone();
                let bucket = S3::new(S3Config { prefix, addressing, ca_certificates, ..config }).map_err(classify)?;
                Ok(Arc::new(bucket.with_observer(Retries::new(observer))))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;
    use crate::targets::tests::new_target;
    use session::error::ErrorKind;

    #[test]
    fn a_record_has_one_form_of_the_location_and_only_the_variables_that_were_used() {
        let environment = BTreeMap::from([
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:9000/"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("UNRELATED", "private"),
        ]);
        let variables = |name: &str| environment.get(name).map(|value| value.to_string());
        let record = |location| {
            Record::new(&NewTarget { variables: &variables, ..new_target(location, Placement::Both) }).unwrap()
        };
        for location in ["s3://bucket/x/", "s3:http://127.0.0.1:9000/bucket/x"] {
            assert_eq!(record(location).location, "s3:http://127.0.0.1:9000/bucket/x");
        }
        let stored = Vec::from_iter(record("s3://bucket").variables.into_keys());
        assert_eq!(stored, ["AWS_ACCESS_KEY_ID", "AWS_ENDPOINT_URL", "AWS_SECRET_ACCESS_KEY"]);
        assert!(record("/nas").variables.is_empty());
        assert_refused(
            Record::new(&new_target("s3://bucket", Placement::Both)),
            ErrorKind::InvalidInput,
            "AWS_ACCESS_KEY_ID",
        );
    }

    #[test]
    fn stray_bytes_around_a_variable_are_removed() {
        for key in ["id\r", "id\n", " id ", "\u{feff}id\r\n"] {
            let variables = |name: &str| name.contains("ACCESS_KEY").then(|| key.to_owned());
            let new = NewTarget { variables: &variables, ..new_target("s3:http://127.0.0.1:9/b", Placement::Both) };
            assert_eq!(Vec::from_iter(Record::new(&new).unwrap().variables.into_values()), ["id", "id"]);
        }
    }

    #[test]
    fn an_unreadable_record_is_refused_without_quoting_it() {
        let error = Record::decode(br#"{"version":"hunter2"}"#, "the file").map(drop).unwrap_err();
        assert_eq!(format!("{error:#}"), "the file is invalid at line 1; remove the target and add it again");
        let later = Record { version: VERSION + 1, ..Record::new(&new_target("/nas", Placement::Both)).unwrap() };
        let stored = serde_json::to_vec(&later).unwrap();
        assert_refused(Record::decode(&stored, "the file"), ErrorKind::Unsupported, "needs a newer release");
    }
}
