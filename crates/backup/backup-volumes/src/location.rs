//! Where a repository is, as users write it for restic or for the AWS tools.

use anyhow::Result;
use session::ensure_as;
use std::path::PathBuf;

const FORMS: &str = "use a directory, s3:https://HOST/BUCKET[/PREFIX] or s3://BUCKET[/PREFIX]";

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Location {
    Directory(PathBuf),
    /// Without an endpoint, the `AWS_*` variables decide.
    S3 {
        endpoint: Option<String>,
        bucket: String,
        prefix: String,
    },
}

impl Location {
    /// Errors do not quote the text, which may contain a password.
    pub fn parse(text: &str) -> Result<Location> {
        let Some(rest) = text.strip_prefix("s3:") else {
            let has_scheme = text.split('/').next().is_some_and(|start| start.contains(':'));
            ensure_as!(InvalidInput, !text.is_empty() && !has_scheme, "invalid location: {FORMS}");
            return Ok(Location::Directory(std::path::absolute(text)?.components().collect()));
        };
        ensure_as!(
            InvalidInput,
            !rest.contains('@'),
            "the location must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead"
        );
        let (endpoint, path) = match rest.strip_prefix("//") {
            Some(path) => (None, path),
            None => {
                let (scheme, rest) = rest.split_once("://").unwrap_or(("https", rest));
                let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
                (Some(format!("{scheme}://{host}")), path)
            }
        };
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        ensure_as!(InvalidInput, !bucket.is_empty(), "the location names no bucket: {FORMS}");
        Ok(Location::S3 { endpoint, bucket: bucket.into(), prefix: prefix.trim_matches('/').into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notations_of_restic_and_aws_are_accepted() {
        for (text, endpoint, prefix) in [
            ("s3:http://[::1]:9000/b/x/y/", Some("http://[::1]:9000"), "x/y"),
            ("s3:s3.example.org/b", Some("https://s3.example.org"), ""),
            ("s3://b/x", None, "x"),
        ] {
            let expected =
                Location::S3 { endpoint: endpoint.map(String::from), bucket: "b".into(), prefix: prefix.into() };
            assert_eq!(Location::parse(text).unwrap(), expected);
        }
        assert_eq!(Location::parse("/a:b/c/").unwrap(), Location::Directory("/a:b/c".into()));
        for invalid in ["", "sftp:host:/a", "https://host/b", "s3:https://host", "s3:https://user:hunter2@host/b"] {
            assert!(!Location::parse(invalid).unwrap_err().to_string().contains("hunter2"), "{invalid}");
        }
    }
}
