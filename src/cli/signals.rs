//! The signals that end the program or reload its certificates, on Unix and on Windows.

use std::io;

use quorate::internal::start::Signals;
#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Failure;

pub(crate) fn listen_for_shutdown() -> Result<Signals, Failure> {
    Signals::listen().map_err(cannot_listen)
}

/// SIGHUP. Windows has no such signal.
pub(crate) struct Hangups {
    #[cfg(unix)]
    signal: Signal,
}

impl Hangups {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            #[cfg(unix)]
            signal: signal(SignalKind::hangup()).map_err(cannot_listen)?,
        })
    }

    #[cfg_attr(windows, expect(unused_variables, reason = "no signal arrives"))]
    pub(crate) async fn for_each(&mut self, action: impl Fn()) -> ! {
        #[cfg(unix)]
        while self.signal.recv().await.is_some() {
            action();
        }
        std::future::pending().await
    }
}

fn cannot_listen(error: io::Error) -> Failure {
    Failure::Fatal(format!("cannot listen for signals: {error}"))
}
