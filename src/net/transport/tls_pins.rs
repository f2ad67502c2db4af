//! Lets the operator's commands pin a server's certificate.
//!
//! A server is trusted if a CA has signed its certificate, or if the operator has pinned it.
//! Pinning allows self-signed and X.509 version 1 certificates.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::tls_client::{TlsClient, public_key, read};

impl TlsClient {
    /// Like [`TlsClient::new`], but `trusted` may also hold the server's own certificate.
    pub fn with_pins(trusted: Option<&Path>, identity: Option<(&Path, &Path)>) -> io::Result<Self> {
        let mut client = Self::new(trusted, identity)?;
        let Some(path) = trusted else { return Ok(client) };
        let pins = read::<CertificateDer<'static>>(path)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pins.clone());
        let builder = WebPkiServerVerifier::builder_with_provider(
            roots.into(),
            super::provider::ring().into(),
        );
        let verifier = PinVerifier { pins, others: builder.build().map_err(io::Error::other)? };
        Arc::make_mut(&mut client.0).dangerous().set_certificate_verifier(Arc::new(verifier));
        Ok(client)
    }
}

#[derive(Debug)]
struct PinVerifier {
    pins: Vec<CertificateDer<'static>>,
    others: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.pins.iter().any(|pin| pin.as_ref() == certificate.as_ref()) {
            return Ok(ServerCertVerified::assertion());
        }
        self.others.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.others.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = super::provider::ring().signature_verification_algorithms;
        let key = public_key(certificate)?.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }
}
