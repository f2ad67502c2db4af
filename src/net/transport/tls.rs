//! Derives certificates from a secret and builds the client and server TLS configurations.
//!
//! ```text
//! secret ──HKDF-SHA256──► Ed25519 seed ──► authority certificate (equal on all nodes, never sent)
//!                                             │ signs
//! random seed of this start ──HKDF──► Ed25519 seed ──► certificate of this start
//! ```
//!
//! TLS 1.3 only, with mutual authentication, no session tickets and no early data.
//!
//! Deriving the certificates from the secret means that no one has to operate a certificate
//! authority. The price is that any holder of the secret can act as any node. Certificates from PEM
//! files are the alternative (`credentials.rs`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::{Label, NodeId};
use quorate_base::time::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SerialNumber,
};
use ring::hkdf;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};

use super::verify::PeerVerifier;
use super::{Credentials, Error, Identity, Secret};

/// The ALPN protocol name. Protocol versions are negotiated in the hello.
const ALPN: &[u8] = b"quorate";
/// The end of every name in a certificate.
pub(super) const DOMAIN: &str = ".quorate.internal";

pub(super) struct Tls {
    pub(super) server: rustls::ServerConfig,
    pub(super) client: rustls::ClientConfig,
    /// The name that every certificate of the cluster is valid for.
    pub(super) name: String,
    /// Key material that only members know and that outlives a restart.
    pub(super) material: Vec<u8>,
    /// The earliest expiry in the certificate chain, if it was loaded from a file.
    pub(super) expiry: Option<Timestamp>,
}

/// Derives a 32-byte key for `purpose` with HKDF-SHA256.
pub(super) fn derive(material: &[u8], purpose: &str, context: &[u8]) -> [u8; 32] {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, purpose.as_bytes()).extract(material);
    let mut bytes = [0; 32];
    extracted
        .expand(&[context], hkdf::HKDF_SHA256)
        .and_then(|output| output.fill(&mut bytes))
        .expect("32 bytes are what this derivation was asked for");
    bytes
}

pub(super) fn cluster_name(cluster: &Label) -> String {
    format!("{cluster}{DOMAIN}")
}

fn node_name(cluster: &Label, node: NodeId) -> String {
    format!("{node}.node.{cluster}{DOMAIN}")
}

/// Like [`configure`], but also rejects a certificate that is expired or names another cluster.
pub(super) fn renew(
    files: &Credentials,
    identity: &Identity,
    now: Timestamp,
) -> Result<Tls, Error> {
    let renewed = configure(files, identity, &[0; 32])?;
    let Credentials::Pem { certificate, .. } = files else { return Ok(renewed) };
    if renewed.expiry.is_some_and(|expiry| expiry < now) {
        return Err(Error::fatal(format!(
            "certificate file {}: it has expired",
            certificate.display()
        )));
    }
    let chain = certificates(certificate)?;
    let parsed = chain.first().map(ParsedCertificate::try_from).transpose();
    let parsed = parsed.map_err(|e| file_error(certificate, &e))?;
    let name = server_name(identity)?;
    if let Some(Err(error)) = parsed.map(|leaf| rustls::client::verify_server_name(&leaf, &name)) {
        return Err(file_error(certificate, &error));
    }
    Ok(renewed)
}

/// Returns a certificate's expiry. Verifying it at the latest possible time makes rustls report the
/// date in its error.
fn not_after(certificate: &CertificateDer<'_>) -> Result<Timestamp, rustls::Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    let no_roots = RootCertStore::empty();
    let max_time = Duration::from_secs(u64::MAX);
    let max_time = UnixTime::since_unix_epoch(max_time);
    let result = verify_server_cert_signed_by_trust_anchor(&parsed, &no_roots, &[], max_time, &[]);
    match result {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) => Ok(Timestamp::from_millis(not_after.as_secs().saturating_mul(1_000))),
        Err(error) => Err(error),
        Ok(()) => Ok(Timestamp::from_millis(u64::MAX)),
    }
}

pub(super) fn configure(
    credentials: &Credentials,
    identity: &Identity,
    rng_seed: &[u8; 32],
) -> Result<Tls, Error> {
    let name = cluster_name(&identity.cluster);
    let (roots, chain, key, material, expiry) = match credentials {
        Credentials::Secret { current, previous } => {
            let authority = Authority::derive(current, &identity.cluster)?;
            let mut roots = vec![authority.certificate.clone()];
            if let Some(previous) = previous {
                roots.push(Authority::derive(previous, &identity.cluster)?.certificate);
            }
            let (leaf, key) =
                authority.sign(identity, &derive(rng_seed, "quorate leaf v1", b""))?;
            (roots, vec![leaf], key, current.as_bytes().to_vec(), None)
        }
        Credentials::Pem { certificate, key, authorities } => {
            let key = PrivateKeyDer::from_pem_file(key).map_err(|e| file_error(key, &e))?;
            let material = key.secret_der().to_vec();
            let chain = certificates(certificate)?;
            let expiry = chain.iter().map(not_after).collect::<Result<Vec<_>, _>>();
            let expiry = expiry.map_err(|e| file_error(certificate, &e))?.into_iter().min();
            (certificates(authorities)?, chain, key, material, expiry)
        }
    };
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(root).map_err(|e| Error::fatal(format!("unusable authority: {e}")))?;
    }
    let provider = Arc::new(super::provider::ring());
    let verifier = Arc::new(PeerVerifier::new(Arc::new(store), &provider, server_name(identity)?)?);

    let invalid = |e: rustls::Error| Error::fatal(format!("unusable certificate or key: {e}"));
    let versions = &[&rustls::version::TLS13];
    let mut server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)
        .map_err(invalid)?
        .with_client_cert_verifier(Arc::<PeerVerifier>::clone(&verifier))
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(invalid)?;
    server.alpn_protocols = vec![ALPN.to_vec()];
    server.send_tls13_tickets = 0;
    server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    let mut client = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(invalid)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)
        .map_err(invalid)?;
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = rustls::client::Resumption::disabled();
    Ok(Tls { server, client, name, material, expiry })
}

fn server_name(identity: &Identity) -> Result<ServerName<'static>, Error> {
    ServerName::try_from(cluster_name(&identity.cluster))
        .map_err(|e| Error::fatal(format!("cluster name '{}': {e}", identity.cluster)))
}

fn file_error(path: &Path, error: &dyn std::error::Error) -> Error {
    Error::fatal(format!("certificate file {}: {error}", path.display()))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_file_iter(path).map_err(|e| file_error(path, &e))?.collect();
    let chain = chain.map_err(|e| file_error(path, &e))?;
    if chain.is_empty() {
        return Err(Error::fatal(format!(
            "certificate file {}: no certificate in it",
            path.display()
        )));
    }
    Ok(chain)
}

/// The certificate authority derived from a secret.
struct Authority {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn derive(secret: &Secret, cluster: &Label) -> Result<Self, Error> {
        let seed = derive(secret.as_bytes(), "quorate authority v1", cluster.as_str().as_bytes());
        let key = key_pair(&seed)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished_name(&format!("quorate {cluster}"));
        params.serial_number = Some(SerialNumber::from_slice(&[1]));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate = params.self_signed(&key).map_err(signing_error)?.der().clone();
        Ok(Self { certificate, issuer: Issuer::new(params, key) })
    }

    fn sign(
        &self,
        identity: &Identity,
        seed: &[u8; 32],
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), Error> {
        let key = key_pair(seed)?;
        let names =
            vec![cluster_name(&identity.cluster), node_name(&identity.cluster, identity.node)];
        let mut params = CertificateParams::new(names).map_err(signing_error)?;
        params.distinguished_name = distinguished_name(&format!("node {}", identity.node));
        params.serial_number =
            Some(SerialNumber::from_slice(&identity.node.as_u64().saturating_add(2).to_be_bytes()));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let leaf = params.signed_by(&key, &self.issuer).map_err(signing_error)?.der().clone();
        Ok((leaf, PrivatePkcs8KeyDer::from(key.serialize_der()).into()))
    }
}

fn signing_error(error: rcgen::Error) -> Error {
    Error::fatal(format!("cannot derive a certificate: {error}"))
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

/// Builds an Ed25519 key from a seed via its PKCS#8 encoding (RFC 8410, section 7).
fn key_pair(seed: &[u8; 32]) -> Result<KeyPair, Error> {
    const PREFIX: [u8; 16] = [
        0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04,
        0x20,
    ];
    let document = [&PREFIX[..], seed].concat();
    KeyPair::try_from(&PrivatePkcs8KeyDer::from(document)).map_err(signing_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_derives_the_same_authority() {
        let cluster: Label = "game".parse().unwrap();
        let secret = Secret::generate([1; 32]);
        let one = Authority::derive(&secret, &cluster).unwrap().certificate;
        assert_eq!(one, Authority::derive(&secret, &cluster).unwrap().certificate);
        let other = Authority::derive(&secret, &"chess".parse().unwrap()).unwrap().certificate;
        assert_ne!(one, other);
        let other = Authority::derive(&Secret::generate([2; 32]), &cluster).unwrap().certificate;
        assert_ne!(one, other);
    }

    #[test]
    fn missing_certificate_files_are_named() {
        let identity = Identity {
            cluster: "game".parse().unwrap(),
            node: NodeId::from_random(1),
            name: String::new(),
            advertise: None,
            settings: Vec::new(),
        };
        let credentials = Credentials::Pem {
            certificate: "nowhere/node.pem".into(),
            key: "nowhere/node.key".into(),
            authorities: "nowhere/ca.pem".into(),
        };
        let Err(error) = configure(&credentials, &identity, &[0; 32]) else { panic!("must fail") };
        assert!(error.to_string().contains("nowhere/node.key"), "{error}");
    }
}
