//! Locks that outlive a container's files, so that its successor can prove its end.
//!
//! Kubernetes restarts a container in its pod, with the same kernel and network namespace but empty
//! folders. A name in that namespace's abstract sockets serves as a lock there. A new container on
//! the same machine has another namespace, but may share a volume, and a file on that is locked too.
//!
//! Invariant: only a process under the same kernel draws a conclusion, from the very socket name or
//! file that the holder has locked. Any doubt counts as alive.

use std::path::Path;
use std::time::Duration;

use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Says which locks a process holds. The order of the fields is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockMark {
    pub node: NodeId,
    /// The boot id, and what else must be equal for two processes to read the same `uptime`.
    pub(super) kernel: String,
    /// The inode of the network namespace in which it has bound a name, and its host and address.
    pub(super) namespace: Option<(u64, String)>,
    /// The device and the inode of the file that it has locked.
    pub(super) file: Option<(u64, u64)>,
    /// The kernel's time when the mark was made.
    pub(super) uptime: Duration,
}

#[cfg(target_os = "linux")]
pub use self::linux::KernelLocks;

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::{self, File, OpenOptions};
    use std::io;
    use std::net::{Ipv4Addr, UdpSocket};
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use rustix::time::{ClockId, clock_gettime};

    use super::super::lock_file::{NO_BOOT_ID, boot_id};
    use super::{Duration, LockMark, NodeId, Path};

    const FILE_NAME: &str = ".holder";
    /// An address that is reserved for documentation.
    const UNUSED_ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::new(192, 0, 2, 1), 9);
    /// ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs. Another machine may share any other file
    /// system without sharing its locks.
    const LOCAL_FILE_SYSTEMS: [i128; 7] =
        [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0x0102_1994, 0x794c_7630];

    /// The locks of this process. They are released when this is dropped.
    #[derive(Debug, Default)]
    pub struct KernelLocks {
        socket: Option<UnixDatagram>,
        file: Option<File>,
    }

    fn kernel() -> Option<String> {
        let boot = boot_id().ok().filter(|it| it != NO_BOOT_ID)?;
        let offsets = fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
        Some(offsets.split_whitespace().fold(boot, |all, word| all + " " + word))
    }

    /// Adds the address of the default route to `place`, which may name only the loopback address.
    fn namespace(place: &str) -> Option<(u64, String)> {
        let inode = fs::metadata("/proc/thread-self/ns/net").ok()?.ino();
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        // This sends nothing.
        let own = socket.connect(UNUSED_ADDRESS).and_then(|()| socket.local_addr());
        Some((inode, own.map_or_else(|_| place.to_owned(), |it| format!("{place} {}", it.ip()))))
    }

    fn uptime() -> Option<Duration> {
        clock_gettime(ClockId::Boottime).try_into().ok()
    }

    fn socket_name(node: NodeId) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(format!("quorate-holder-{node}"))
    }

    /// Connects instead of binding, so that two successors do not take each other for the holder.
    fn is_unbound(node: NodeId) -> bool {
        let connect = || UnixDatagram::unbound()?.connect_addr(&socket_name(node)?);
        connect().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    fn bind(node: NodeId) -> Option<UnixDatagram> {
        let socket = UnixDatagram::bind_addr(&socket_name(node).ok()?).ok()?;
        // Nobody reads from it, so nobody may fill it.
        socket.shutdown(std::net::Shutdown::Read).ok()?;
        Some(socket)
    }

    fn lock_in(folder: &Path) -> Option<File> {
        let kind = rustix::fs::statfs(folder).ok()?.f_type;
        LOCAL_FILE_SYSTEMS.contains(&kind.into()).then_some(())?;
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false).mode(0o600);
        options.open(folder.join(FILE_NAME)).ok().filter(|file| file.try_lock().is_ok())
    }

    fn identity(file: &File) -> Option<(u64, u64)> {
        file.metadata().ok().map(|it| (it.dev(), it.ino()))
    }

    impl KernelLocks {
        /// Takes the locks that are free, and returns the mark for those that this process holds.
        pub fn hold(
            &mut self,
            node: NodeId,
            place: &str,
            folder: Option<&Path>,
        ) -> Option<LockMark> {
            let kernel = kernel()?;
            self.socket = self.socket.take().or_else(|| bind(node));
            self.file = self.file.take().or_else(|| lock_in(folder?));
            let namespace = namespace(place).filter(|_| self.socket.is_some());
            let file = self.file.as_ref().and_then(identity);
            let has_lock = namespace.is_some() || file.is_some();
            has_lock.then_some(LockMark { node, kernel, namespace, file, uptime: uptime()? })
        }

        /// Returns the age of `mark` at a time by which its process had ended, if that is proven.
        pub fn age_at_end(mark: &LockMark, place: &str, folder: Option<&Path>) -> Option<Duration> {
            kernel().filter(|it| *it == mark.kernel)?;
            let is_same_namespace = mark.namespace.is_some() && namespace(place) == mark.namespace;
            let is_file_free = |file: File| {
                identity(&file).is_some_and(|it| Some(it) == mark.file)
                    && file.try_lock_shared().is_ok()
            };
            let open = |folder: &Path| File::open(folder.join(FILE_NAME)).ok();
            let has_ended = is_same_namespace && is_unbound(mark.node)
                || folder.and_then(open).is_some_and(is_file_free);
            has_ended.then(uptime)??.checked_sub(mark.uptime)
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        fn node() -> NodeId {
            NodeId::from_random(u64::from(std::process::id()) << 32 | u64::from(line!()))
        }

        #[test]
        fn only_the_release_of_the_same_lock_under_the_same_kernel_is_proof() {
            let folder = tempfile::tempdir().unwrap();
            let other_folder = tempfile::tempdir().unwrap();
            if lock_in(other_folder.path()).is_none() {
                return println!("left out: the temporary folder is on no local file system");
            }
            let mut locks = KernelLocks::default();
            let mark = locks.hold(node(), "pod", Some(folder.path())).unwrap();
            let in_pod = LockMark { file: None, ..mark.clone() };
            let on_volume = LockMark { namespace: Some((0, "pod".to_owned())), ..mark.clone() };
            let elsewhere = LockMark { kernel: "another".to_owned(), ..mark.clone() };
            let has_ended = |mark, folder| KernelLocks::age_at_end(mark, "pod", folder).is_some();
            for mark in [&mark, &in_pod, &on_volume] {
                assert!(!has_ended(mark, Some(folder.path())));
            }
            assert!(!has_ended(&on_volume, Some(other_folder.path())));

            drop(locks);
            // A child that another test is spawning has the descriptors until it has started.
            let deadline = uptime().unwrap() + Duration::from_secs(30);
            while !(has_ended(&in_pod, None) && has_ended(&on_volume, Some(folder.path()))) {
                assert!(uptime().unwrap() < deadline);
            }
            std::thread::scope(|threads| {
                for _ in 0..2 {
                    threads.spawn(|| assert!((0..200).all(|_| has_ended(&in_pod, None))));
                }
            });
            assert!(!has_ended(&on_volume, None));
            assert_eq!(KernelLocks::age_at_end(&in_pod, "clone", None), None);
            assert!(!has_ended(&elsewhere, Some(folder.path())));
        }
    }
}

/// Other systems have no such locks.
#[cfg(not(target_os = "linux"))]
#[derive(Debug, Default)]
pub struct KernelLocks;

#[cfg(not(target_os = "linux"))]
impl KernelLocks {
    #[expect(clippy::unused_self, clippy::needless_pass_by_ref_mut, reason = "as on Linux")]
    pub fn hold(&mut self, _: NodeId, _: &str, _: Option<&Path>) -> Option<LockMark> {
        None
    }

    pub const fn age_at_end(_: &LockMark, _: &str, _: Option<&Path>) -> Option<Duration> {
        None
    }
}
