//! The unix socket of the Redis port: its file and its listener.
//!
//! Invariants: no client can connect before the file has its permissions; only a socket on which no
//! process listens is replaced.

#[cfg(not(unix))]
pub(super) use self::absent::{UnixPort, UnixStream};
#[cfg(unix)]
pub(super) use self::present::{UnixPort, UnixStream};

#[cfg(unix)]
mod present {
    use std::fs::{self, Permissions};
    use std::io::{self, ErrorKind};
    use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
    use std::path::{Path, PathBuf};

    use socket2::{Domain, SockAddr, Socket, Type};
    use tokio::net::UnixListener;
    pub(crate) use tokio::net::UnixStream;

    /// A unix listener that removes its socket file on drop.
    pub(crate) struct UnixPort {
        listener: UnixListener,
        path: PathBuf,
        inode: u64,
    }

    fn socket() -> io::Result<Socket> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    impl UnixPort {
        pub(crate) fn bind(path: &Path, mode: u32) -> io::Result<Self> {
            let address = SockAddr::unix(path)?;
            if let Ok(file) = fs::symlink_metadata(path) {
                if !file.file_type().is_socket() {
                    return Err(io::Error::other("a file that is no socket has this path"));
                }
                match socket()?.connect(&address) {
                    // A stale socket left by a killed process.
                    Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                        fs::remove_file(path)?;
                    }
                    Err(error) => return Err(error),
                    Ok(()) => return Err(io::Error::other("another process listens there")),
                }
            }
            let socket = socket()?;
            socket.bind(&address)?;
            // Set the permissions before `listen`, so that no client can connect too early.
            fs::set_permissions(path, Permissions::from_mode(mode))?;
            socket.listen(1024)?;
            let inode = fs::metadata(path)?.ino();
            let listener = UnixListener::from_std(socket.into())?;
            Ok(Self { listener, path: std::path::absolute(path)?, inode })
        }

        /// Cancel safety: safe.
        pub(crate) async fn accept(&self) -> io::Result<UnixStream> {
            Ok(self.listener.accept().await?.0)
        }
    }

    impl Drop for UnixPort {
        fn drop(&mut self) {
            // Another process may have replaced the file.
            if fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
                // If this fails, the next start replaces the stale file.
                let _removed = fs::remove_file(&self.path);
            }
        }
    }
}

#[cfg(not(unix))]
mod absent {
    use std::io;
    use std::path::Path;

    pub(crate) use tokio::net::TcpStream as UnixStream;

    pub(crate) struct UnixPort;

    impl UnixPort {
        pub(crate) fn bind(_: &Path, _: u32) -> io::Result<Self> {
            Err(io::Error::other("this system has no unix sockets"))
        }

        pub(crate) async fn accept(&self) -> io::Result<UnixStream> {
            std::future::pending().await
        }
    }
}
