//! Verifies a peer's certificate, as client and as server, and explains a failure in plain words.
//!
//! Wraps rustls's verifier, and accepts nothing that rustls refuses. Invariant: on both sides of a
//! connection, the peer's certificate is valid for the cluster's name.

use std::fmt;
use std::sync::Arc;

use quorate_base::ids::Label;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore,
    SignatureScheme,
};

use super::Error;
use super::tls::DOMAIN;

#[derive(Debug)]
pub(super) struct PeerVerifier {
    server: Arc<WebPkiServerVerifier>,
    client: Arc<dyn ClientCertVerifier>,
    name: ServerName<'static>,
}

/// A readable certificate error. `close.rs` parses its `Debug` output, so keep the type's name.
#[derive(Debug)]
struct Verdict(String);

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Verdict {}

impl PeerVerifier {
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
        name: ServerName<'static>,
    ) -> Result<Self, Error> {
        let server =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        let client = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
        let invalid = |e| Error::fatal(format!("unusable authorities: {e}"));
        Ok(Self {
            server: server.build().map_err(invalid)?,
            client: client.build().map_err(invalid)?,
            name,
        })
    }

    /// Replaces `error` with a clearer one if the peer has a different cluster name or secret.
    fn explain(&self, certificate: &CertificateDer<'_>, error: rustls::Error) -> rustls::Error {
        let verdict = match (&error, self.check_name(certificate)) {
            (_, Err(presented)) => other_cluster(presented.as_deref(), &self.name.to_str()),
            (
                rustls::Error::InvalidCertificate(
                    CertificateError::BadSignature | CertificateError::UnknownIssuer,
                ),
                Ok(()),
            ) => format!(
                "a peer with another secret: its certificate for '{}' is signed by a different one. Give all nodes the same QUORATE_URL or secret",
                self.name.to_str()
            ),
            (_, Ok(())) => return error,
        };
        CertificateError::Other(OtherError(Arc::new(Verdict(verdict)))).into()
    }

    /// Checks that the certificate is for this cluster. The error has the first name it presents.
    fn check_name(&self, certificate: &CertificateDer<'_>) -> Result<(), Option<String>> {
        let parsed = ParsedCertificate::try_from(certificate).map_err(|_| None)?;
        match rustls::client::verify_server_name(&parsed, &self.name) {
            Ok(()) => Ok(()),
            Err(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented,
                ..
            })) => Err(presented.into_iter().next()),
            Err(_) => Err(None),
        }
    }
}

/// Describes a certificate with another name. If that is a cluster's, says how to join it.
fn other_cluster(presented: Option<&str>, own: &str) -> String {
    let Some(presented) = presented else {
        return format!(
            "a peer of another cluster: its certificate has no readable name, not '{own}'"
        );
    };
    match (cluster_of(presented), cluster_of(own)) {
        (Some(other), Some(own)) => format!(
            "a peer of another cluster: '{other}', not '{own}'. To join it, put /{other} after the hosts in QUORATE_URL, or without a URL set cluster.id"
        ),
        _ => format!(
            "a peer of another cluster: its certificate is for {presented:?}, not for '{own}'"
        ),
    }
}

/// Returns the cluster in a certificate's name, which rustls may show as `DnsName("…")`.
fn cluster_of(name: &str) -> Option<Label> {
    let name = name.trim_start_matches("DnsName(\"").trim_end_matches("\")");
    name.strip_suffix(DOMAIN)?.parse().ok()
}

/// Delegates the three signature methods that both verifier traits share to the given field.
macro_rules! signatures_by {
    ($inner:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.$inner.verify_tls12_signature(message, cert, dss)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.$inner.verify_tls13_signature(message, cert, dss)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$inner.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.server
            .verify_server_cert(end_entity, intermediates, &self.name, ocsp_response, now)
            .map_err(|e| self.explain(end_entity, e))
    }

    signatures_by!(server);
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Hints would reveal the cluster's name to unauthenticated peers, and members need none.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .client
            .verify_client_cert(end_entity, intermediates, now)
            .map_err(|e| self.explain(end_entity, e))?;
        match self.check_name(end_entity) {
            Ok(()) => Ok(verified),
            Err(_) => Err(self.explain(end_entity, CertificateError::NotValidForName.into())),
        }
    }

    signatures_by!(client);
}
