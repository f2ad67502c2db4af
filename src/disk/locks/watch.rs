//! Signals when a process of this host may have ended, so that callers need not poll.
//!
//! The caller then checks the locks. On Linux, the kernel reports when a file that was open for
//! writing, such as a lock file, is closed. Other systems use a timer. Invariant: a watch notices
//! every process that ends after the watch was made.

use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;

/// Used where the OS provides no file events.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Notifies its owner when a process of this host may have exited.
#[derive(Debug)]
pub struct Watch(Option<imp::Events>);

impl Watch {
    pub(super) fn new(folder: &Path) -> Self {
        let events = imp::Events::of(folder);
        if let Err(error) = &events {
            tracing::debug!(%error, "cannot watch the lock folder; polling instead");
        }
        Self(events.ok())
    }

    pub(super) const fn polling() -> Self {
        Self(None)
    }

    /// Returns `true` if [`Watch::changed`] is only a timer.
    pub const fn is_polling(&self) -> bool {
        self.0.is_none()
    }

    /// Waits until a process may have ended.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&self) {
        match &self.0 {
            Some(events) => events.next().await,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(target_os = "linux")]
mod imp {
    use std::io;
    use std::path::Path;

    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    use tokio::net::unix::pipe::Receiver;
    use tokio::time::sleep;

    use super::POLL_INTERVAL;

    /// Fits several events, since a file name has at most 255 bytes.
    const BUFFER_LEN: usize = 4096;
    /// Part of the name of a lock file.
    const LOCK_MARK: &[u8] = b".lock";
    /// The watch descriptor -1, with which the kernel reports that it has dropped events.
    const OVERFLOW_MARK: &[u8] = &[0xff; 4];

    /// An inotify descriptor, read as a pipe.
    #[derive(Debug)]
    pub(super) struct Events(Receiver);

    impl Events {
        pub(super) fn of(folder: &Path) -> io::Result<Self> {
            let watch = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
            inotify::add_watch(&watch, folder, WatchFlags::CLOSE_WRITE)?;
            Receiver::from_owned_fd_unchecked(watch).map(Self)
        }

        pub(super) async fn next(&self) {
            loop {
                if self.0.readable().await.is_err() {
                    return sleep(POLL_INTERVAL).await;
                }
                let mut buffer = [0; BUFFER_LEN];
                let mut is_relevant = false;
                while let Ok(count @ 1..) = self.0.try_read(&mut buffer) {
                    let contains =
                        |mark: &[u8]| buffer[..count].windows(mark.len()).any(|it| it == mark);
                    // Ignore other files. Voters write their journals to this folder, and each of
                    // those writers would otherwise wake all processes.
                    is_relevant |= contains(LOCK_MARK) || contains(OVERFLOW_MARK);
                }
                if is_relevant {
                    return;
                }
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod imp {
    use std::io;
    use std::path::Path;

    #[derive(Debug)]
    pub(super) struct Events(!);

    impl Events {
        pub(super) fn of(_folder: &Path) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(super) async fn next(&self) {
            match self.0 {}
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs::File;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn only_closing_a_writable_lock_file_fires_an_event() {
        let folder = tempfile::tempdir().unwrap();
        let lock_file = File::create(folder.path().join("1.lock")).unwrap();
        let events = imp::Events::of(folder.path()).unwrap();
        drop(File::open(folder.path().join("1.lock")).unwrap());
        drop(File::create(folder.path().join("1.entries")).unwrap());
        assert!(timeout(POLL_INTERVAL, events.next()).await.is_err());
        drop(lock_file);
        timeout(Duration::from_secs(30), events.next()).await.unwrap();
        assert!(timeout(POLL_INTERVAL, events.next()).await.is_err(), "told once");
    }
}
