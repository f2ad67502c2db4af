//! The interface of `linux.rs` for systems without network namespaces.

use std::fs::File;
use std::io;
use std::path::Path;

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "network namespaces need Linux"))
}

/// Fails, because there is no namespace to enter.
pub fn within<T>(_namespace: &Path, _work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    unsupported()
}

/// Fails, because there is no namespace for the device.
pub fn tun(_namespace: &Path, _name: &str) -> io::Result<File> {
    unsupported()
}

/// A TUN device, which cannot exist on this system.
#[derive(Debug)]
pub enum Device {}

impl Device {
    /// Always fails.
    pub fn new(_file: File) -> io::Result<Self> {
        unsupported()
    }

    /// Receives a packet.
    pub async fn take(&self, _buffer: &mut [u8]) -> io::Result<usize> {
        match *self {}
    }

    /// Sends a packet.
    pub fn give(&self, _packet: &[u8]) -> io::Result<()> {
        match *self {}
    }
}
