//! TLS over TCP for the clients of a node's ports.
//!
//! Unusable certificate files never replace working ones, and every handshake has a timeout.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use quorate_base::task;
use ring::digest;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::tls_client::{certified_key, explain, parse_pem};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The first byte of a handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;
/// Maximum number of socket reads per call. rustls reads 4 KiB at a time.
const SOCKET_READS_MAX: usize = 32;

/// The PEM files of a port, from `[resp.tls]` or `[http.tls]`. Reloaded when they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Tls {
    /// The certificate chain of the port, its own certificate first.
    pub certificate_file: PathBuf,
    /// The certificate's private key, without a passphrase.
    pub key_file: PathBuf,
    /// The authorities that sign client certificates. Default none: clients are not asked for one.
    #[serde(default)]
    pub authorities_file: Option<PathBuf>,
    /// Whether to accept clients without a certificate despite `authorities_file`. Default false.
    #[serde(default)]
    pub client_certificate_optional: bool,
    /// Timeout for the TLS handshake. Default 10 s. A higher value lets a silent client hold a
    /// connection slot longer. A lower value fails slow clients.
    #[serde(default = "handshake_timeout", with = "quorate_base::time::duration_text")]
    pub handshake_timeout: Duration,
}

const fn handshake_timeout() -> Duration {
    Duration::from_secs(10)
}

impl Tls {
    /// Creates settings that serve this certificate and request no client certificates.
    pub fn new(certificate_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        Self {
            certificate_file: certificate_file.into(),
            key_file: key_file.into(),
            authorities_file: None,
            client_certificate_optional: false,
            handshake_timeout: handshake_timeout(),
        }
    }

    #[doc(hidden)]
    pub const fn requires_certificate(&self) -> bool {
        self.authorities_file.is_some() && !self.client_certificate_optional
    }
}

struct PemFiles {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Option<Vec<u8>>,
}

/// A digest of the files, or why they cannot be read.
type Fingerprint = Result<Vec<u8>, String>;

impl PemFiles {
    fn read(tls: &Tls) -> io::Result<Self> {
        Ok(Self {
            certificate: read(&tls.certificate_file)?,
            key: read(&tls.key_file)?,
            authorities: tls.authorities_file.as_deref().map(read).transpose()?,
        })
    }

    fn digest(&self) -> Vec<u8> {
        let mut hash = digest::Context::new(&digest::SHA256);
        for bytes in [&self.certificate, &self.key].into_iter().chain(&self.authorities) {
            hash.update(&(bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        }
        hash.finish().as_ref().to_vec()
    }

    fn server_config(&self, tls: &Tls) -> io::Result<Arc<ServerConfig>> {
        let provider = Arc::new(super::provider::ring());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let builder = match tls.authorities_file.as_deref().zip(self.authorities.as_deref()) {
            None => builder.with_no_client_auth(),
            Some((path, bytes)) => {
                let mut roots = RootCertStore::empty();
                for authority in parse_pem::<CertificateDer<'_>>(path, bytes)? {
                    roots.add(authority).map_err(|error| file_error(path, error))?;
                }
                let mut verifier =
                    WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                if tls.client_certificate_optional {
                    verifier = verifier.allow_unauthenticated();
                }
                builder
                    .with_client_cert_verifier(verifier.build().map_err(|it| file_error(path, it))?)
            }
        };
        if memchr::memmem::find(&self.key, b"ENCRYPTED").is_some() {
            return Err(file_error(
                &tls.key_file,
                "the key has a passphrase; remove it by `openssl pkey`",
            ));
        }
        let chain = parse_pem::<CertificateDer<'_>>(&tls.certificate_file, &self.certificate)?;
        let key = parse_pem::<PrivateKeyDer<'_>>(&tls.key_file, &self.key)?.swap_remove(0);
        for issuer in chain.iter().skip(1) {
            let parsed = RootCertStore::empty().add(issuer.clone());
            parsed.map_err(|error| {
                file_error(&tls.certificate_file, format!("its chain is damaged: {error}"))
            })?;
        }
        let identity = certified_key(chain, key).map_err(|error| {
            let key = tls.key_file.display();
            file_error(
                &tls.certificate_file,
                format!("cannot be used with the key in {key}: {error}"),
            )
        })?;
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        if tls.authorities_file.is_some() {
            // Resumption skips the certificate check, so a session could outlive its certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(Arc::new(config))
    }
}

fn file_error(path: &Path, reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {reason}", path.display()))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| file_error(path, error))? as u64 > FILE_BYTES_MAX {
        return Err(file_error(path, format!("it exceeds the limit of {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

#[derive(Debug)]
pub struct TlsServer {
    tls: Tls,
    initial_digest: Vec<u8>,
    current: Mutex<Arc<ServerConfig>>,
}

/// An accepted client connection, with or without TLS.
pub enum MaybeTlsStream {
    Secure(TlsConnection),
    /// The client did not start a TLS handshake. No bytes have been consumed.
    Plain(TcpStream),
}

impl TlsServer {
    /// Reads the files. The error names the file that cannot be used.
    pub fn new(tls: &Tls) -> io::Result<Arc<Self>> {
        let contents = PemFiles::read(tls)?;
        let current = Mutex::new(contents.server_config(tls)?);
        Ok(Arc::new(Self { tls: tls.clone(), initial_digest: contents.digest(), current }))
    }

    pub const fn settings(&self) -> &Tls {
        &self.tls
    }

    /// Reloads changed files for new connections. Runs until dropped.
    pub async fn watch(self: Arc<Self>, port: &'static str) {
        let mut last_tried: Fingerprint = Ok(self.initial_digest.clone());
        let mut last_seen = last_tried.clone();
        loop {
            sleep(POLL_INTERVAL).await;
            let server = Arc::clone(&self);
            // The disk may be slow, so keep the read off the runtime.
            let read = task::spawn_blocking(move || PemFiles::read(&server.tls));
            let Ok(read) = read.await else { return };
            let latest = read.as_ref().map(PemFiles::digest).map_err(ToString::to_string);
            // Certificate and key are replaced separately, so wait until two reads agree.
            if std::mem::replace(&mut last_seen, latest.clone()) != latest || latest == last_tried {
                continue;
            }
            last_tried = latest;
            match read.and_then(|contents| contents.server_config(&self.tls)) {
                Ok(server) => {
                    *self.current.lock() = server;
                    tracing::info!("{port}: reloaded the TLS files; new connections use them");
                }
                Err(error) => {
                    tracing::error!(%error, "{port}: the new TLS files cannot be used; keeping the previous certificate");
                }
            }
        }
    }

    /// Performs the handshake. Fails with [`ErrorKind::UnexpectedEof`] if the client closes without
    /// sending anything.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<MaybeTlsStream> {
        let handshake = async {
            let mut first = [0];
            if stream.peek(&mut first).await? == 0 {
                return Err(io::Error::from(ErrorKind::UnexpectedEof));
            }
            if first != [HANDSHAKE] {
                return Ok(MaybeTlsStream::Plain(stream));
            }
            let acceptor = TlsAcceptor::from(Arc::clone(&self.current.lock()));
            match acceptor.accept(stream).await {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(io::Error::other(
                    "the client left during the handshake; it may not trust the certificate",
                )),
                Err(error) => Err(explain(error)),
                Ok(stream) => Ok(MaybeTlsStream::Secure(TlsConnection(Box::new(stream)))),
            }
        };
        let limit = self.tls.handshake_timeout;
        let timed_out = |_| {
            let text = format!("no handshake within tls.handshake_timeout of {limit:?}");
            io::Error::new(ErrorKind::TimedOut, text)
        };
        timeout(limit, handshake).await.map_err(timed_out)?
    }
}

/// Sends a final message, then briefly drains the input: unread bytes would cause a TCP reset.
pub async fn send_and_close(mut stream: impl AsyncRead + AsyncWrite + Unpin, message: &[u8]) {
    let close = async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut (&mut stream).take(64 * 1024), &mut tokio::io::sink()).await
    };
    let _ignored = timeout(Duration::from_secs(1), close).await;
}

/// A connection that has completed its TLS handshake.
pub struct TlsConnection(Box<TlsStream<TcpStream>>);

impl TlsConnection {
    pub fn into_stream(self) -> impl AsyncRead + AsyncWrite + Send + Unpin + use<> {
        self.0
    }

    /// Splits into socket and TLS state, for a caller that polls the socket's readiness itself.
    pub fn into_parts(self) -> (TcpStream, Box<RecordLayer>) {
        let (stream, session) = self.0.into_inner();
        (stream, Box::new(RecordLayer { session, unsent: 0, should_yield: false, failure: None }))
    }
}

/// Encrypts and decrypts TLS records on a non-blocking socket.
pub struct RecordLayer {
    session: ServerConnection,
    /// Plaintext bytes that are encrypted but not yet fully written to the socket.
    unsent: usize,
    /// Whether the last read hit `SOCKET_READS_MAX`.
    should_yield: bool,
    /// A socket error, deferred until the bytes received before it have been returned.
    failure: Option<io::Error>,
}

/// Adapts a socket to `Read` and `Write`, returning [`ErrorKind::WouldBlock`] instead of waiting.
struct NonBlocking<'a>(&'a TcpStream);

impl Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl RecordLayer {
    /// Returns `true` if data, EOF or an error is pending, so a read need not wait for the socket.
    pub fn has_input(&self) -> bool {
        !self.session.wants_read() || self.failure.is_some()
    }

    /// Returns `true` if the caller should yield before reading again. Empty or padded records cost
    /// CPU time without producing any bytes.
    pub const fn should_yield(&self) -> bool {
        self.should_yield
    }

    /// Appends up to `limit` bytes to `buffer` and returns their number, or 0 at end of stream.
    pub fn read(
        &mut self,
        stream: &TcpStream,
        buffer: &mut BytesMut,
        limit: usize,
    ) -> io::Result<usize> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut count = 0;
        let mut reads = 0;
        let result = loop {
            let mut reader = self.session.reader();
            match reader.fill_buf() {
                Ok([]) => break Ok(0),
                Ok(bytes) => {
                    let part = bytes.get(..limit - count).unwrap_or(bytes);
                    buffer.extend_from_slice(part);
                    let len = part.len();
                    reader.consume(len);
                    count += len;
                    if count == limit {
                        break Ok(count);
                    }
                }
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break Ok(0),
                Err(error) if reads == SOCKET_READS_MAX => break Err(error),
                Err(_) => {
                    reads += 1;
                    match self.session.read_tls(&mut NonBlocking(stream)) {
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break Err(error),
                        Err(error) if count > 0 => {
                            self.failure = Some(error);
                            break Ok(count);
                        }
                        read => read?,
                    };
                    self.session.process_new_packets().map_err(io::Error::other)?;
                }
            }
        };
        self.should_yield = reads == SOCKET_READS_MAX;
        if count > 0 { Ok(count) } else { result }
    }

    /// Writes a prefix of `bytes` and returns its length once all its records are flushed. After
    /// [`ErrorKind::WouldBlock`], the next call must begin with the same bytes.
    pub fn write(&mut self, stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        if self.unsent == 0 {
            self.unsent = self.session.writer().write(bytes)?;
        }
        self.flush(stream)?;
        let sent = self.unsent.min(bytes.len());
        self.unsent -= sent;
        if sent == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(sent) }
    }

    fn flush(&mut self, stream: &TcpStream) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(&mut NonBlocking(stream))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Sends `close_notify` if that is possible without blocking.
    pub fn close(&mut self, stream: &TcpStream) {
        self.session.send_close_notify();
        let _ignored = self.flush(stream);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::transport::fixtures::issue;

    #[test]
    fn files_that_cannot_be_used_are_named_with_the_cause() {
        let folder = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let tls = issue(folder.path());
        let key = std::fs::read_to_string(&tls.key_file).unwrap();
        std::fs::write(&tls.key_file, format!("\u{feff}{}", key.replace('\n', "\r\n"))).unwrap();
        TlsServer::new(&tls).unwrap();
        for (key, cause) in [
            (std::fs::read_to_string(issue(other.path()).key_file).unwrap(), "KeyMismatch"),
            (key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "has a passphrase"),
            (key.replace('\n', "\\n"), "real line breaks"),
            (String::new(), "no PEM section"),
            (" ".repeat(1 << 21), "limit of 1048576 bytes"),
        ] {
            std::fs::write(&tls.key_file, key).unwrap();
            let error = TlsServer::new(&tls).unwrap_err().to_string();
            assert!(error.contains("localhost.key") && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_certificate_of_version_1_serves_with_its_own_key_only() {
        let folder = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let mut tls = issue(folder.path());
        for line in [
            "req -newkey rsa:2048 -nodes -keyout localhost.key -subj /CN=localhost -out request",
            "x509 -req -in request -signkey localhost.key -out localhost.pem",
        ] {
            let mut openssl = std::process::Command::new("openssl");
            let Ok(output) = openssl.args(line.split(' ')).current_dir(folder.path()).output()
            else {
                return writeln!(io::stderr(), "left out: openssl is not installed").unwrap();
            };
            assert!(output.status.success(), "{output:?}");
        }
        TlsServer::new(&tls).unwrap();
        tls.key_file = issue(other.path()).key_file;
        assert!(TlsServer::new(&tls).unwrap_err().to_string().contains("KeyMismatch"));
    }

    #[test]
    fn a_chain_is_read_whole_or_refused() {
        let folder = tempfile::tempdir().unwrap();
        let tls = issue(folder.path());
        let leaf = std::fs::read_to_string(&tls.certificate_file).unwrap();
        let issuer = std::fs::read_to_string(folder.path().join("authorities.pem")).unwrap();
        for joined in [format!("{}{issuer}", leaf.trim_end()), format!("{leaf}\u{feff}{issuer}")] {
            let chain = parse_pem::<CertificateDer<'_>>(&tls.certificate_file, joined.as_bytes());
            assert_eq!(chain.unwrap().len(), 2);
        }
        let mut lines: Vec<_> = issuer.lines().collect();
        lines.remove(2);
        for (bytes, cause) in [
            (format!("{leaf}{}\n", lines.join("\n")).into_bytes(), "chain is damaged"),
            (format!("{leaf}-----BEG").into_bytes(), "ends within a PEM section"),
            (vec![0x30, 0x82, 0x01, 0xc3, 0x30, 0x82], "DER"),
        ] {
            std::fs::write(&tls.certificate_file, bytes).unwrap();
            let error = TlsServer::new(&tls).unwrap_err().to_string();
            assert!(error.contains("localhost.pem") && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_port_that_asks_for_certificates_resumes_no_session() {
        let folder = tempfile::tempdir().unwrap();
        let mut tls = issue(folder.path());
        let resumes = |tls: &Tls| {
            let config = PemFiles::read(tls).unwrap().server_config(tls).unwrap();
            config.session_storage.can_cache() || config.ticketer.enabled()
        };
        assert!(resumes(&tls));
        tls.authorities_file = Some(folder.path().join("authorities.pem"));
        assert!(!resumes(&tls));
    }

    #[test]
    fn truncated_or_garbled_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let mut tls = issue(folder.path());
        tls.authorities_file = Some(folder.path().join("authorities.pem"));
        proptest!(|(file in 0..3, cut in 3_usize..700, noise in any::<[u8; 16]>())| {
            let mut contents = PemFiles::read(&tls).unwrap();
            let bytes = match file {
                0 => &mut contents.certificate,
                1 => &mut contents.key,
                _ => contents.authorities.as_mut().unwrap(),
            };
            bytes.truncate(bytes.len().saturating_sub(cut + 8));
            bytes.extend(&noise[..cut % 16]);
            prop_assert!(contents.server_config(&tls).is_err());
        });
    }
}
