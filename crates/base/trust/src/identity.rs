//! The identity in a host certificate, encoded as the URI `pstorage://CLUSTER/HOST/ROLE/NUMBER/UNTIL`.

use crate::admission::Refusal;
use types::ClusterId;
use wire::access::{KeyKind, Rights};

/// The kinds of node that a host may run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Metadata servers, chunk servers and clients.
    Server,
    /// Clients only.
    Client,
    /// Clients that reach only the volumes that the metadata lists for the key's name.
    Scoped(Rights),
}

impl From<&KeyKind> for Role {
    fn from(kind: &KeyKind) -> Role {
        match kind {
            KeyKind::Server => Role::Server,
            KeyKind::Client => Role::Client,
            KeyKind::Scoped(scope) => Role::Scoped(scope.certified_rights()),
        }
    }
}

/// The identity that a certificate asserts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub cluster: ClusterId,
    /// The host name; see [`is_valid_host_name`].
    pub host: String,
    pub role: Role,
    /// The trust policy version at the time the certificate was issued.
    pub number: u64,
    /// The expiry time, in seconds since the Unix epoch.
    pub until: u64,
}

/// Whether `name` consists of 1 to 64 letters, digits, `.`, `-` and `_`. This covers Linux host names and needs no
/// escaping in a URI.
pub fn is_valid_host_name(name: &str) -> bool {
    let good = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'-' | b'_');
    (1..=64).contains(&name.len()) && name.bytes().all(good)
}

/// The name against which server certificates are verified (RFC 6125). All servers of a cluster share it, because any
/// of them may be at any address.
pub fn server_name(cluster: ClusterId) -> String {
    format!("{:032x}.pstorage", cluster.0)
}

impl Identity {
    /// The URI as it appears in the certificate.
    pub fn uri(&self) -> String {
        let role = match self.role {
            Role::Server => "server".into(),
            Role::Client => "client".into(),
            Role::Scoped(rights) => format!("scoped-{}", rights.0),
        };
        format!("pstorage://{:032x}/{}/{role}/{}/{}", self.cluster.0, self.host, self.number, self.until)
    }
    /// Parses the output of [`Self::uri`].
    pub fn parse(uri: &str) -> Option<Identity> {
        let mut parts = uri.strip_prefix("pstorage://")?.split('/');
        let mut next = || parts.next();
        let facts = Identity {
            cluster: ClusterId(u128::from_str_radix(next()?, 16).ok()?),
            host: next().filter(|h| is_valid_host_name(h))?.to_owned(),
            role: match next()? {
                "server" => Role::Server,
                "client" => Role::Client,
                other => Role::Scoped(Rights(other.strip_prefix("scoped-")?.parse().ok()?)),
            },
            number: next()?.parse().ok()?,
            until: next()?.parse().ok()?,
        };
        // Accept only the canonical form.
        (facts.uri() == uri).then_some(facts)
    }
    /// Extracts the identity from a DER certificate. This does not verify the signature.
    pub fn from_certificate(certificate: &[u8]) -> Result<Identity, Refusal> {
        let der = certificate.into();
        let cert = webpki::EndEntityCert::try_from(&der).map_err(|_| Refusal::Certificate)?;
        let mut all = cert.valid_uri_names().filter_map(Identity::parse);
        match (all.next(), all.next()) {
            (Some(facts), None) => Ok(facts),
            _ => Err(Refusal::Certificate),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_round_trips_and_only_the_canonical_form_parses() {
        let f = Identity {
            cluster: ClusterId(0xab),
            host: "node-1.example_x".into(),
            role: Role::Client,
            number: 7,
            until: 1_900_000_000,
        };
        assert_eq!(Identity::parse(&f.uri()), Some(f.clone()));
        let good = f.uri();
        for bad in [
            good.replace("client", "root"),
            good.replace("/7/", "/07/"),
            good.replace("node-1", "no de"),
            good.clone() + "/",
            good.clone() + "0x",
            good.replace("pstorage", "Pstorage"),
            "pstorage://".into(),
        ] {
            assert_eq!(Identity::parse(&bad), None, "{bad}");
        }
        assert!(!is_valid_host_name("") && !is_valid_host_name("a/b") && !is_valid_host_name(&"x".repeat(65)));
    }
}
