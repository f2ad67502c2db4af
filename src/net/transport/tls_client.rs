//! TLS over TCP to a server outside the cluster.
//!
//! The server's certificate is always verified.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_base::codec;
use quorate_base::variables;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

#[derive(Clone, Debug)]
pub struct TlsClient(pub(super) Arc<ClientConfig>);

impl TlsClient {
    /// Trusts the authorities in a PEM file, or else those of the system. `identity` is a
    /// certificate and its key.
    pub fn new(authorities: Option<&Path>, identity: Option<(&Path, &Path)>) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match authorities {
            Some(path) => read::<CertificateDer<'_>>(path)?,
            None => system_authorities(),
        });
        let provider = Arc::new(super::provider::ring());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots);
        Ok(Self(Arc::new(match identity {
            Some((certificate, key)) => {
                let key = read::<PrivateKeyDer<'_>>(key)?.swap_remove(0);
                let identity = certified_key(read(certificate)?, key).map_err(io::Error::other)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        })))
    }

    pub async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Sync + Unpin + use<>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::clone(&self.0)).connect(name, stream).await.map_err(explain)
    }
}

/// Loads the authorities that `SSL_CERT_FILE` and `SSL_CERT_DIR` name, or else those of the system.
fn system_authorities() -> Vec<CertificateDer<'static>> {
    use rustls_native_certs::{load_certs_from_paths, load_native_certs};
    let file = variables::get("SSL_CERT_FILE");
    let folders = variables::get("SSL_CERT_DIR");
    if file.is_none() && folders.is_none() {
        return load_native_certs().certs;
    }
    let mut authorities = load_certs_from_paths(file.as_deref().map(Path::new), None).certs;
    for folder in folders.iter().flat_map(std::env::split_paths) {
        authorities.extend(load_certs_from_paths(None, Some(&folder)).certs);
    }
    authorities
}

/// Returns a certificate's `SubjectPublicKeyInfo` in DER.
pub(super) fn public_key(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, rustls::Error> {
    // Only the trust anchor parser accepts X.509 v1. It strips the DER header, restored below.
    let mut store = RootCertStore::empty();
    store.add(certificate.clone())?;
    let contents = store.roots.swap_remove(0).subject_public_key_info;
    let mut der = match u16::try_from(contents.len()).unwrap_or(u16::MAX).to_be_bytes() {
        [0, low @ ..0x80] => vec![0x30, low],
        [0, low] => vec![0x30, 0x81, low],
        [high, low] => vec![0x30, 0x82, high, low],
    };
    der.extend_from_slice(&contents);
    Ok(der)
}

/// Pairs a chain with its key. Unlike `rustls`, accepts a certificate of X.509 version 1.
pub(super) fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let key = super::provider::ring().key_provider.load_private_key(key)?;
    let identity = CertifiedKey::new(chain, key);
    let certified = public_key(identity.end_entity_cert()?)?;
    if identity.key.public_key().is_some_and(|own| own.as_ref() != certified.as_slice()) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(identity)
}

/// Returns why the peer's certificate was rejected, if that is the cause of `error`.
pub fn certificate_error(error: &io::Error) -> Option<&rustls::CertificateError> {
    let error = error.get_ref()?.downcast_ref()?;
    if let rustls::Error::InvalidCertificate(why) = error { Some(why) } else { None }
}

/// Returns `true` if no known authority has signed the peer's certificate.
pub fn is_untrusted(error: &io::Error) -> bool {
    certificate_error(error) == Some(&rustls::CertificateError::UnknownIssuer)
}

/// Appends advice to the error if the peer's certificate is X.509 version 1.
pub(super) fn explain(error: io::Error) -> io::Error {
    let is_version = matches!(certificate_error(&error), Some(rustls::CertificateError::Other(other))
        if other.0.downcast_ref() == Some(&webpki::Error::UnsupportedCertVersion));
    if !is_version {
        return error;
    }
    let remedy = "it must be of X.509 version 3; sign it by `openssl x509 -req` with -extfile";
    io::Error::new(error.kind(), format!("{error}: {remedy}"))
}

/// Reads all sections of type `T` from a PEM file. Fails if there are none.
pub(super) fn read<T: PemObject>(path: &Path) -> io::Result<Vec<T>> {
    let file_error = |error| io::Error::other(format!("{}: {error}", path.display()));
    parse_pem(path, &std::fs::read(path).map_err(file_error)?)
}

/// Like [`read`], but parses the already loaded contents of the file.
pub(super) fn parse_pem<T: PemObject>(path: &Path, bytes: &[u8]) -> io::Result<Vec<T>> {
    let file_error =
        |reason: &dyn std::fmt::Display| io::Error::other(format!("{}: {reason}", path.display()));
    let text = codec::text::decode(bytes).map_err(|error| match bytes {
        [0x30, 0x80..=0x84, ..] => {
            file_error(&"it is DER or PKCS#12; convert it to PEM with openssl")
        }
        _ => file_error(&error),
    })?;
    // Concatenated files may have a byte order mark between them, or lack a line break.
    let text = text.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    let truncated = || file_error(&"it ends within a PEM section");
    if text
        .rsplit('\n')
        .next()
        .is_some_and(|last| !last.is_empty() && "-----BEGIN ".starts_with(last))
    {
        return Err(truncated());
    }
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(parsed) if parsed.is_empty() => {
            Err(file_error(&"it has no PEM section of the expected kind"))
        }
        Err(pem::Error::MissingSectionEnd { .. }) => Err(truncated()),
        // Hide the parser's message: it quotes the line, which may be a whole private key.
        Err(pem::Error::IllegalSectionStart { .. }) => {
            Err(file_error(&"a BEGIN line does not end in five dashes; PEM needs real line breaks"))
        }
        parsed => parsed.map_err(|error| file_error(&error)),
    }
}
