//! TLS over TCP for the clients of a node's ports.
//!
//! Owns the certificate files and the records of a connection. The ports own sockets and limits. Invariants: files that cannot be
//! used change nothing; a handshake ends within its timeout.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use ring::digest;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::tls_client::parse_pem;

/// How often the files are read. They are used once two readings agree, because they are replaced one after the other.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The first byte of a handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;
/// How often one read goes to the socket. rustls takes 4 KiB each time.
const SOCKET_READS_MAX: usize = 32;

/// `[resp.tls]` or `[http.tls]`: the PEM files of a port. They are read again when they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Tls {
    /// The certificate chain of the port, its own certificate first.
    pub certificate_file: PathBuf,
    /// The private key of that certificate, without a passphrase.
    pub key_file: PathBuf,
    /// The authorities that sign client certificates. Default none: clients are not asked for one.
    #[serde(default)]
    pub authorities_file: Option<PathBuf>,
    /// Whether a client may come without a certificate, although there are authorities. Default false.
    #[serde(default)]
    pub client_certificate_optional: bool,
    /// How long a handshake may take. Default 10 s. Raised: a silent client holds its place longer. Lowered: slow clients fail.
    #[serde(default = "handshake_timeout", with = "crate::time::duration_text")]
    pub handshake_timeout: Duration,
}

const fn handshake_timeout() -> Duration {
    Duration::from_secs(10)
}

impl Tls {
    /// Serves this certificate, and asks clients for none.
    pub fn new(certificate_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        Self {
            certificate_file: certificate_file.into(),
            key_file: key_file.into(),
            authorities_file: None,
            client_certificate_optional: false,
            handshake_timeout: handshake_timeout(),
        }
    }

    /// Tells whether every client must show a certificate.
    pub(crate) const fn requires_certificate(&self) -> bool {
        self.authorities_file.is_some() && !self.client_certificate_optional
    }
}

/// What the files held at one time.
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
        let provider = Arc::new(rustls::crypto::ring::default_provider());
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
        let mut config = builder.with_single_cert(chain, key).map_err(|error| {
            let key = tls.key_file.display();
            file_error(
                &tls.certificate_file,
                format!("cannot be used with the key in {key}: {error}"),
            )
        })?;
        if tls.authorities_file.is_some() {
            // A resumed session shows no certificate, so it would outlive one that has expired.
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

/// The TLS side of one port.
#[derive(Debug)]
pub(crate) struct TlsServer {
    tls: Tls,
    /// The digest of the files at the start.
    initial_digest: Vec<u8>,
    current: Mutex<Arc<ServerConfig>>,
}

/// How a client has begun its connection.
pub(crate) enum MaybeTlsStream {
    Secure(TlsConnection),
    /// With something other than a handshake. Nothing of it was read.
    Plain(TcpStream),
}

impl TlsServer {
    /// Reads the files. The error names the file that cannot be used.
    pub(crate) fn new(tls: &Tls) -> io::Result<Arc<Self>> {
        let contents = PemFiles::read(tls)?;
        let current = Mutex::new(contents.server_config(tls)?);
        Ok(Arc::new(Self { tls: tls.clone(), initial_digest: contents.digest(), current }))
    }

    pub(crate) const fn settings(&self) -> &Tls {
        &self.tls
    }

    /// Uses changed files for the connections from then on. Runs until it is dropped.
    pub(crate) async fn watch(self: Arc<Self>, port: &'static str) {
        let mut last_tried: Fingerprint = Ok(self.initial_digest.clone());
        let mut last_seen = last_tried.clone();
        loop {
            sleep(POLL_INTERVAL).await;
            let server = Arc::clone(&self);
            // Files may be on a disk that is slow.
            let read = tokio::task::spawn_blocking(move || PemFiles::read(&server.tls));
            let Ok(read) = read.await else { return };
            let latest = read.as_ref().map(PemFiles::digest).map_err(ToString::to_string);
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

    /// Shakes hands with a client. A client that leaves without a word gives [`ErrorKind::UnexpectedEof`].
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<MaybeTlsStream> {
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
                accepted => Ok(MaybeTlsStream::Secure(TlsConnection(Box::new(accepted?)))),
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

/// Sends a client its last words, and reads for a moment what it has sent: unread bytes would reset the connection.
pub(crate) async fn send_and_close(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    message: &[u8],
) {
    let close = async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut (&mut stream).take(64 * 1024), &mut tokio::io::sink()).await
    };
    let _ignored = timeout(Duration::from_secs(1), close).await;
}

/// A connection behind its handshake.
pub(crate) struct TlsConnection(Box<TlsStream<TcpStream>>);

impl TlsConnection {
    /// Gives it with Tokio's read and write traits.
    pub(crate) fn into_stream(self) -> impl AsyncRead + AsyncWrite + Send + Unpin + use<> {
        self.0
    }

    /// Gives it for a caller that waits for the socket's readiness itself.
    pub(crate) fn into_parts(self) -> (TcpStream, Box<RecordLayer>) {
        let (stream, session) = self.0.into_inner();
        (stream, Box::new(RecordLayer { session, unsent: 0, should_yield: false, failure: None }))
    }
}

/// Encrypts and decrypts on a socket that never blocks.
pub(crate) struct RecordLayer {
    session: ServerConnection,
    /// How many of the caller's bytes are encrypted, and not yet wholly in the socket.
    unsent: usize,
    /// Whether the last read took all that one read may take from the socket.
    should_yield: bool,
    /// An error of the socket, which the caller gets after the bytes that came before it.
    failure: Option<io::Error>,
}

/// A socket with the blocking traits, which gives [`ErrorKind::WouldBlock`] in place of waiting.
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
    /// Tells whether a read has something to give, whatever the socket says.
    pub(crate) fn has_input(&self) -> bool {
        !self.session.wants_read() || self.failure.is_some()
    }

    /// Tells whether the caller should yield before it reads again. Records that are empty or padded cost time and give no bytes.
    pub(crate) const fn should_yield(&self) -> bool {
        self.should_yield
    }

    /// Appends up to `most` bytes, as a read of a socket does: 0 is the end.
    pub(crate) fn read(
        &mut self,
        stream: &TcpStream,
        buffer: &mut BytesMut,
        limit: usize,
    ) -> io::Result<usize> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let (mut count, mut reads) = (0, 0);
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

    /// Writes the first bytes, and counts them once all their records are in the socket. After [`ErrorKind::WouldBlock`], the next
    /// call must begin with the same bytes.
    pub(crate) fn write(&mut self, stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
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

    /// Tells the client that the end is meant, if the socket takes that now.
    pub(crate) fn close(&mut self, stream: &TcpStream) {
        self.session.send_close_notify();
        let _ignored = self.flush(stream);
    }
}

/// Writes the files of a port for `localhost`, which fit a client too. Each call makes a new authority, in `authorities.pem`.
#[cfg(test)]
pub(crate) fn issue(folder: &Path) -> Tls {
    super::tests::certificates::write(folder, &["localhost"], super::tests::certificates::EXPIRY);
    Tls::new(folder.join("localhost.pem"), folder.join("localhost.key"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn files_that_cannot_be_used_are_named_with_the_cause() {
        let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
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
