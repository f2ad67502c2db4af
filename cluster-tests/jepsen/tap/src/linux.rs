//! Sockets and TUN devices in other network namespaces.
//!
//! Holds the `unsafe` code: setns(2), the TUNSETIFF ioctl and registration with tokio. Only a
//! short-lived helper thread changes its namespace; whatever it opens stays in that namespace.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Runs `work` in the network namespace at the path `namespace`.
///
/// # Errors
/// Fails if the namespace cannot be entered or `work` fails.
pub fn within<T: Send>(
    namespace: &Path,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let entered = scope.spawn(|| {
            enter(&File::open(namespace)?)?;
            work()
        });
        entered.join().unwrap_or_else(|_| Err(io::Error::other("the work panicked")))
    })
}

/// Creates the non-blocking TUN device `name` in `namespace`. Reads return outgoing IP packets and
/// writes inject incoming ones. Closing the file removes the device.
///
/// # Errors
/// Fails if the namespace cannot be entered or the device cannot be created.
pub fn tun(namespace: &Path, name: &str) -> io::Result<File> {
    within(namespace, || {
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(libc::O_NONBLOCK);
        let file = options.open("/dev/net/tun")?;
        attach(&file, name)?;
        Ok(file)
    })
}

/// An asynchronous TUN device, read by one task at a time.
#[derive(Debug)]
pub struct Device(AsyncFd<File>);

impl Device {
    /// Registers a file returned by [`tun`] with the current runtime.
    ///
    /// # Errors
    /// Fails if the registration fails.
    #[expect(unsafe_code, reason = "tokio cannot know that a file keeps its descriptor")]
    pub fn new(file: File) -> io::Result<Self> {
        // SAFETY: a `File` owns its descriptor until it is dropped, and always returns the same
        // one.
        let registered = unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) };
        registered.map(Self).map_err(io::Error::from)
    }

    /// Reads the next outgoing packet.
    ///
    /// # Errors
    /// Fails if the device has been removed.
    pub async fn take(&self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let mut ready = self.0.readable().await?;
            if let Ok(result) = ready.try_io(|device| device.get_ref().read(buffer)) {
                return result;
            }
        }
    }

    /// Injects an incoming packet.
    ///
    /// # Errors
    /// Fails if the device is down, removed or full.
    pub fn give(&self, packet: &[u8]) -> io::Result<()> {
        self.0.get_ref().write(packet).map(drop)
    }
}

#[expect(unsafe_code, reason = "setns has no safe form in the standard library")]
fn enter(namespace: &File) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the calling thread was spawned for this call.
    let status = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The kernel's `struct ifreq` as TUNSETIFF reads it.
#[repr(C)]
struct IfReq {
    name: [u8; libc::IFNAMSIZ],
    flags: libc::c_short,
    padding: [u8; 22],
}

#[expect(unsafe_code, reason = "an ioctl has no safe form")]
fn attach(file: &File, name: &str) -> io::Result<()> {
    let mut request = IfReq { name: [0; libc::IFNAMSIZ], flags: 0, padding: [0; 22] };
    if name.len() >= request.name.len() {
        return Err(io::Error::other(format!("a device name of {} bytes is too long", name.len())));
    }
    for (to, from) in request.name.iter_mut().zip(name.bytes()) {
        *to = from;
    }
    request.flags = libc::c_short::try_from(libc::IFF_TUN | libc::IFF_NO_PI)
        .map_err(|_| io::Error::other("flags do not fit"))?;
    // SAFETY: the request has the kernel's layout and size, and lives until the call is over.
    let status = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ifreq_has_the_kernel_size() {
        assert_eq!(size_of::<IfReq>(), size_of::<libc::ifreq>());
    }

    #[test]
    fn missing_namespace_is_an_error() {
        let missing = Path::new("/proc/self/ns/none");
        assert!(within(missing, || Ok(())).is_err());
    }
}
