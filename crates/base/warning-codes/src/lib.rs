//! The codes of the warnings of `pstorage status`. The troubleshooting page is generated from them.
//!
//! Scripts and alerting rules match on the names, so a name is never changed or removed.
#![forbid(unsafe_code)]

/// Defines [`WarningCode`] from a list with one entry for each code.
macro_rules! warning_codes {
    (causes { $($cause:ident = $cause_name:literal, $cause_severity:ident, $cause_summary:literal;)* } others { $($rest:tt)* }) => {
        warning_codes! { all { $($cause = $cause_name, $cause_severity, $cause_summary;)* $($rest)* } }

        impl WarningCode {
            /// Returns `None` unless the warning can explain others. The deepest cause has the lowest rank.
            pub fn rank(self) -> Option<usize> {
                [$(WarningCode::$cause),*].iter().position(|cause| *cause == self)
            }
        }
    };
    (all { $($code:ident = $name:literal, $severity:ident, $summary:literal;)* }) => {
        /// The kind of a warning.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum WarningCode {
            $(#[doc = concat!("`", $name, "`")] $code,)*
        }

        impl WarningCode {
            /// All codes, in the order of the troubleshooting page.
            pub const ALL: &[WarningCode] = &[$(WarningCode::$code),*];

            /// The name that `status`, the metrics and the notifications show.
            pub fn name(self) -> &'static str {
                match self {
                    $(WarningCode::$code => $name,)*
                }
            }

            /// How notifications report the warning.
            pub fn severity(self) -> Severity {
                match self {
                    $(WarningCode::$code => Severity::$severity,)*
                }
            }

            /// The cause and the remedy, in Markdown.
            pub fn summary(self) -> &'static str {
                match self {
                    $(WarningCode::$code => $summary,)*
                }
            }
        }
    };
}

mod codes;

pub use codes::WarningCode;

/// How notifications report a warning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    /// Nothing has happened that needs action, so it is not reported.
    Notice,
    /// It is reported as a warning.
    Warning,
    /// It is critical while some data is unavailable, and a warning otherwise.
    CriticalIfUnavailable,
    /// As in the packaged alerting rules: data is lost, unavailable or without a current backup, or a disk has failed.
    Critical,
}

impl WarningCode {
    /// The name in the first release, which `next` in `status --json` still has.
    pub fn old_name(self) -> &'static str {
        match self {
            WarningCode::SingleReplica => "one-copy",
            WarningCode::RecoverySuspended => "braked",
            WarningCode::CsUnreachable => "cs-away",
            WarningCode::MdsUnreachable => "mds-away",
            WarningCode::CsError => "cs-trouble",
            WarningCode::NoPlacement => "no-place",
            WarningCode::SpaceLow => "filling",
            _ => self.name(),
        }
    }
}

impl std::fmt::Display for WarningCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

impl serde::Serialize for WarningCode {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const TROUBLESHOOTING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/guide/troubleshooting.md");
    const HEADER: &str = "| Code | Cause and remedy |\n|---|---|\n";

    #[test]
    fn the_troubleshooting_page_is_current() {
        let page = std::fs::read_to_string(TROUBLESHOOTING).unwrap();
        let (before, rest) = page.split_once(HEADER).expect("the page has the table");
        let (_, after) = rest.split_once("\n\n").expect("text follows the table");
        let rows =
            String::from_iter(WarningCode::ALL.iter().map(|code| format!("| `{code}` | {} |\n", code.summary())));
        let current = format!("{before}{HEADER}{rows}\n{after}");
        if std::env::var_os("PSTORAGE_UPDATE_DOCS").is_some() {
            std::fs::write(TROUBLESHOOTING, current).unwrap();
            return;
        }
        assert!(
            page == current,
            "docs/guide/troubleshooting.md is stale; run `PSTORAGE_UPDATE_DOCS=1 cargo xtask test warning-codes`"
        );
    }

    #[test]
    fn no_name_is_used_twice() {
        let mut seen = BTreeSet::new();
        for code in WarningCode::ALL {
            for name in BTreeSet::from([code.name(), code.old_name()]) {
                assert!(seen.insert(name), "`{name}` is used twice");
            }
        }
    }

    #[test]
    fn every_old_name_is_documented() {
        let page = include_str!("../../../../docs/reference/compatibility.md");
        for code in WarningCode::ALL.iter().filter(|code| code.old_name() != code.name()) {
            let pair = format!("`{code}` (`{}`)", code.old_name());
            assert!(page.contains(&pair), "docs/reference/compatibility.md lacks {pair}");
        }
    }
}
