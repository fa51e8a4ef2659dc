//! The certificate authorities that a channel trusts.

use anyhow::{Context, Result, ensure};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

fn is_usable(certificate: &CertificateDer) -> bool {
    RootCertStore::empty().add(certificate.clone()).is_ok()
}

pub fn parse(pem: &str) -> Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
    all.filter(|all| !all.is_empty() && all.iter().all(is_usable))
        .context("invalid CA certificates; expected the PEM format")
}

/// Returns the channel's own authorities if it has any, and otherwise those of the system.
pub fn roots(own: Option<&str>) -> Result<Vec<CertificateDer<'static>>> {
    if let Some(pem) = own {
        return parse(pem);
    }
    let system = Vec::from_iter(rustls_native_certs::load_native_certs().certs.into_iter().filter(is_usable));
    ensure!(!system.is_empty(), "this host has no CA certificates; install the package ca-certificates");
    Ok(system)
}
