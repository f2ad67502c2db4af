//! Writes certificate files, for the tests of this layer and of those above it.
//!
//! Each call creates a new, independent certificate authority.

#![expect(clippy::unwrap_used, reason = "only tests call this")]

use std::path::Path;
use std::time::Duration;

use super::Credentials;
use super::port_tls::Tls;

/// An expiry far in the future, in seconds since 1970.
pub(crate) const EXPIRY: u64 = 4_102_444_800;

/// Writes a new authority and one certificate per name. Returns the credentials in that order.
pub(crate) fn write(folder: &Path, names: &[&str], expiry: u64) -> Vec<Credentials> {
    let authority_key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority = params.self_signed(&authority_key).unwrap();
    let issuer = rcgen::Issuer::new(params, authority_key);
    let authorities = folder.join("authorities.pem");
    std::fs::write(&authorities, authority.pem()).unwrap();
    let issue = |name: &&str| {
        let pair = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![(*name).to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(expiry);
        params.extended_key_usages = vec![
            rcgen::ExtendedKeyUsagePurpose::ServerAuth,
            rcgen::ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let leaf = params.signed_by(&pair, &issuer).unwrap();
        let certificate = folder.join(format!("{name}.pem"));
        let key = folder.join(format!("{name}.key"));
        std::fs::write(&certificate, leaf.pem()).unwrap();
        std::fs::write(&key, pair.serialize_pem()).unwrap();
        Credentials::Pem { certificate, key, authorities: authorities.clone() }
    };
    names.iter().map(issue).collect()
}

/// Writes a server and client certificate for `localhost`, and a new CA in `authorities.pem`.
pub fn issue(folder: &Path) -> Tls {
    write(folder, &["localhost"], EXPIRY);
    Tls::new(folder.join("localhost.pem"), folder.join("localhost.key"))
}
