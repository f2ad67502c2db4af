//! The signals that end the program or reload its certificates, on Unix and on Windows.

use std::convert::Infallible;
use std::io;

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows;

use super::Failure;

/// Graceful shutdown signals: SIGTERM and SIGINT.
#[cfg(unix)]
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

#[cfg(unix)]
impl Signals {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).map_err(cannot_listen)?,
            interrupt: signal(SignalKind::interrupt()).map_err(cannot_listen)?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Graceful shutdown signals: Ctrl-C, Ctrl-Break, console close and system shutdown.
#[cfg(windows)]
pub(crate) struct Signals {
    ctrl_c: windows::CtrlC,
    ctrl_break: windows::CtrlBreak,
    close: windows::CtrlClose,
    shutdown: windows::CtrlShutdown,
}

#[cfg(windows)]
impl Signals {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            ctrl_c: windows::ctrl_c().map_err(cannot_listen)?,
            ctrl_break: windows::ctrl_break().map_err(cannot_listen)?,
            close: windows::ctrl_close().map_err(cannot_listen)?,
            shutdown: windows::ctrl_shutdown().map_err(cannot_listen)?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.ctrl_c.recv() => {}
            _ = self.ctrl_break.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv() => {}
        }
    }
}

impl Signals {
    /// Runs `work`. Returns `None` if a signal arrives first.
    pub(crate) async fn interruptible<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.next() => None,
            output = work => Some(output),
        }
    }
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
    pub(crate) async fn for_each(&mut self, action: impl Fn()) -> Infallible {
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
