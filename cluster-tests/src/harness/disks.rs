//! File systems for tests of full disks and power loss. Needs root.
//!
//! Dropping a value unmounts its file system and releases any loop device.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::harness::failure::{Failure, Outcome};

/// The size of a small disk, as `mount` reads it.
pub const SMALL_SIZE: &str = "6m";

/// Shuts a file system down without flushing its journal: `FS_IOC_SHUTDOWN` with `NOLOGFLUSH`.
const POWER_CUT_SCRIPT: &str = "import fcntl, os, struct, sys\n\
for folder in sys.argv[1:]:\n  fcntl.ioctl(os.open(folder, os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";
/// Name of the file that fills a disk.
const FILLER: &str = "filler";

fn run(program: &str, arguments: &[&str]) -> Outcome {
    let output = Command::new(program).args(arguments).output()?;
    if output.status.success() {
        return Ok(());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(format!("{program} {}: {}", arguments.join(" "), error.trim())))
}

fn path_str(path: &Path) -> Outcome<&str> {
    path.to_str().ok_or_else(|| Failure::new(format!("{} is no text", path.display())))
}

/// A small disk in memory.
#[derive(Debug)]
pub struct Tmpfs(TempDir);

impl Tmpfs {
    /// Mounts a tmpfs of `size`.
    ///
    /// # Errors
    /// When `mount` fails.
    pub fn mount(size: &str) -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        let options = format!("size={size}");
        run("mount", &["-t", "tmpfs", "-o", &options, "tmpfs", path_str(folder.path())?])?;
        Ok(Self(folder))
    }

    /// Returns the mount point.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Unmount lazily, because an exiting process may still use the file system.
        drop(Command::new("umount").arg("-l").arg(self.0.path()).output());
    }
}

/// A loop-mounted ext4 image.
#[derive(Debug)]
pub struct Image {
    file: PathBuf,
    folder: PathBuf,
    _temp_dir: TempDir,
}

impl Image {
    /// Creates and mounts an image of `bytes` bytes.
    ///
    /// # Errors
    /// When `mkfs.ext4` or `mount` is missing or fails.
    pub async fn create(bytes: u64) -> Outcome<Self> {
        let temp_dir = tempfile::tempdir()?;
        let (file, folder) = (temp_dir.path().join("image"), temp_dir.path().join("mounted"));
        std::fs::create_dir(&folder)?;
        std::fs::File::create(&file)?.set_len(bytes)?;
        let image = Self { file, folder, _temp_dir: temp_dir };
        let path = path_str(&image.file)?.to_owned();
        let mkfs =
            tokio::task::spawn_blocking(move || run("mkfs.ext4", &["-q", "-F", "-m", "0", &path]));
        mkfs.await.map_err(|error| Failure::new(error.to_string()))??;
        image.mount()?;
        Ok(image)
    }

    /// Returns the mount point.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    fn mount(&self) -> Outcome {
        run("mount", &["-o", "loop", path_str(&self.file)?, path_str(&self.folder)?])
    }

    /// Simulates a power loss: all further I/O fails, and unsynced data is lost.
    ///
    /// # Errors
    /// When the shutdown ioctl fails.
    pub fn cut_power(&self) -> Outcome {
        cut_power(&[self])
    }

    /// Remounts the image, as a reboot would.
    ///
    /// # Errors
    /// When a process still uses the file system, or the image cannot be copied or mounted.
    pub fn remount(&self) -> Outcome {
        // Ignore errors: an earlier failed attempt may have left the image unmounted.
        drop(Command::new("umount").arg(&self.folder).output());
        if std::fs::read_to_string("/proc/mounts")?.contains(path_str(&self.folder)?) {
            return Err(Failure::new("it is still in use"));
        }
        // A mount namespace that was created meanwhile, by another test for example, still holds
        // the file system that lost power. Mounting the same file would return that one.
        let copy = self.file.with_extension("copy");
        run("cp", &["--sparse=always", path_str(&self.file)?, path_str(&copy)?])?;
        std::fs::rename(copy, &self.file)?;
        self.mount()
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(&self.folder).output());
    }
}

/// Simulates a power loss on all `images` in quick succession.
///
/// # Errors
/// When the shutdown ioctl fails.
pub fn cut_power(images: &[&Image]) -> Outcome {
    let mut arguments = vec!["-c", POWER_CUT_SCRIPT];
    for image in images {
        arguments.push(path_str(&image.folder)?);
    }
    run("python3", &arguments)
}

/// Fills the file system of `folder` with one large file.
///
/// # Errors
/// When free space remains afterwards.
pub fn fill(folder: &Path) -> Outcome {
    let filler = folder.join(FILLER);
    let df = Command::new("df").args(["--output=avail", "-B1"]).arg(folder).output()?;
    let df = String::from_utf8_lossy(&df.stdout).into_owned();
    if let Some(left) = df.lines().last().map(str::trim) {
        // If this fails, the writes below fill the disk.
        drop(run("fallocate", &["-l", left, path_str(&filler)?]));
    }
    let mut filler = std::fs::File::options().append(true).create(true).open(filler)?;
    // Use ever smaller writes, because a failed large write may leave some space.
    for piece in [1 << 20, 64 << 10, 4 << 10, 512] {
        while filler.write_all(&vec![b'f'; piece]).and_then(|()| filler.sync_data()).is_ok() {}
    }
    let probe = folder.join("more");
    let result = std::fs::write(&probe, [b'm'; 8192]);
    drop(std::fs::remove_file(probe));
    match result {
        Ok(()) => {
            Err(Failure::new(format!("{} has space although it was filled", folder.display())))
        }
        Err(_) => Ok(()),
    }
}

/// Frees the space taken by [`fill`].
///
/// # Errors
/// When the filler file cannot be removed.
pub fn clear(folder: &Path) -> Outcome {
    let filler = folder.join(FILLER);
    if filler.exists() { Ok(std::fs::remove_file(filler)?) } else { Ok(()) }
}
