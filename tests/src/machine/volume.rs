//! A file system on a loop device that can lose power, fail syncs, fill up or slow down.

use std::{
    env,
    fs::{self, File},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process,
    time::Duration,
};

use anyhow::{Context, ensure};
use fanfare_testkit::eventually;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use tokio::time::sleep;

use super::run;

const SHUTDOWN: &str = include_str!("shutdown.py");
/// A marker file that is written, but not synced, just before a power loss.
const UNSYNCED: &str = "unsynced";
const BALLAST: &str = "ballast";
/// The tolerance for free space, because the file system reserves some for itself.
const ROUNDING_BYTES_MAX: u64 = 1 << 20;
/// How long unmounting may take after the last process using the volume has exited.
const UNMOUNT_DEADLINE: Duration = Duration::from_secs(10);
/// A slow disk alternates between being frozen for `FROZEN` and accepting writes for `THAWED`.
const FROZEN: Duration = Duration::from_millis(300);
const THAWED: Duration = Duration::from_millis(20);

/// A mounted file system. The type is ext4 unless `FANFARE_FAULTS_FILESYSTEM` is set.
pub struct Volume {
    image: Image,
    mount_point: PathBuf,
}

/// A disk image. It is kept in memory so that sync latency does not depend on the load of the host's disk.
struct Image(File);

/// A guard that blocks writes to a file system until it is dropped.
struct Frozen<'a>(&'a Volume);

impl Volume {
    /// Creates, formats and mounts an image. Requires loop devices and `mkfs` for the file system type.
    pub(super) fn create(mount_point: PathBuf, bytes: u64) -> anyhow::Result<Self> {
        fs::create_dir(&mount_point)?;
        let volume = Self { image: Image::new()?, mount_point };
        volume.image.0.set_len(bytes)?;
        volume.format()?;
        Ok(volume)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    fn text(&self) -> &str {
        self.mount_point.to_str().expect("the mount point should be valid UTF-8")
    }

    fn format(&self) -> anyhow::Result<()> {
        let kind = env::var("FANFARE_FAULTS_FILESYSTEM").unwrap_or_else(|_| "ext4".to_owned());
        let options: &[&str] = match kind.as_str() {
            "ext4" => &["-q", "-F", "-m", "0"],
            "xfs" => &["-q", "-f"],
            _ => anyhow::bail!("unsupported FANFARE_FAULTS_FILESYSTEM={kind}: use ext4 or xfs"),
        };
        run(&format!("mkfs.{kind}"), &[options, &[&self.image.path()]].concat())?;
        self.mount()
    }

    pub fn mount(&self) -> anyhow::Result<()> {
        run("mount", &["-o", "loop", &self.image.path(), self.text()]).map(drop)
    }

    /// Unmounts the volume. Every process that uses it must have exited.
    pub async fn unmount(&self) -> anyhow::Result<()> {
        eventually("the volume to unmount", UNMOUNT_DEADLINE, async || {
            run("umount", &[self.text()]).map(drop)
        })
        .await
    }

    /// Reformats and mounts the unmounted volume, discarding all data.
    pub fn replace(&self) -> anyhow::Result<()> {
        self.format()
    }

    /// Kills the process on each volume and stops all writes to it. Unsynced data is gone after the next mount.
    pub fn cut_power(processes: &[(u32, &Self)]) -> anyhow::Result<()> {
        let mut arguments = vec!["-c".to_owned(), SHUTDOWN.to_owned()];
        for (process, volume) in processes {
            fs::write(volume.mount_point.join(UNSYNCED), UNSYNCED.repeat(1000))?;
            arguments.extend([process.to_string(), volume.text().to_owned()]);
        }
        run("python3", &Vec::from_iter(arguments.iter().map(String::as_str))).map(drop)
    }

    /// Returns `true` if the unsynced marker that [`Self::cut_power`] wrote was lost.
    #[must_use]
    pub fn has_lost_writes(&self) -> bool {
        let marker = self.mount_point.join(UNSYNCED);
        let survived = fs::read(&marker).is_ok_and(|bytes| bytes == UNSYNCED.repeat(1000).into_bytes());
        // The file may not exist at all.
        fs::remove_file(marker).ok();
        !survived
    }

    /// Makes every write to the device, and any sync that waits for it, fail with EIO until [`Self::restore_writes`].
    pub fn fail_writes(&self) -> anyhow::Result<()> {
        // Shrinking the device would not work: ext4 treats a block past the end as an out-of-memory condition, and the
        // sync hangs indefinitely.
        Ok(fcntl_add_seals(&self.image.0, SealFlags::FUTURE_WRITE)?)
    }

    /// Undoes [`Self::fail_writes`] on an unmounted volume. A seal cannot be removed, so this copies the image.
    pub fn restore_writes(&mut self) -> anyhow::Result<()> {
        let copy = Image::new()?;
        run("cp", &["--sparse=always", &self.image.path(), &copy.path()])?;
        self.image = copy;
        Ok(())
    }

    /// Fills the volume so that about `left_bytes` remain free.
    pub fn fill(&self, left_bytes: u64) -> anyhow::Result<()> {
        let ballast = self.mount_point.join(BALLAST);
        let ballast = ballast.to_str().context("the path is not valid UTF-8")?;
        // The node keeps writing, so this may request more than is free. In that case `fallocate` still allocates all
        // the remaining space before it fails.
        let ballast_bytes = self.free_bytes()?.saturating_sub(left_bytes);
        run("fallocate", &["--length", &ballast_bytes.to_string(), ballast]).ok();
        let left = self.free_bytes()?;
        ensure!(left <= left_bytes + ROUNDING_BYTES_MAX, "{left} bytes are left");
        Ok(())
    }

    fn free_bytes(&self) -> anyhow::Result<u64> {
        let free = run("stat", &["--file-system", "--format", "%a %S", self.text()])?;
        let (blocks, size) = free.split_once(' ').context("blocks and their size")?;
        Ok(blocks.parse::<u64>()? * size.parse::<u64>()?)
    }

    /// Frees the space that [`Self::fill`] allocated.
    pub fn free_space(&self) -> anyhow::Result<()> {
        fs::remove_file(self.mount_point.join(BALLAST))?;
        // Sync the directory. Otherwise the next power loss would restore the file.
        Ok(File::open(&self.mount_point)?.sync_all()?)
    }

    /// Blocks all writes for `time`.
    pub async fn stall(&self, time: Duration) -> anyhow::Result<()> {
        let frozen = Frozen::new(self)?;
        sleep(time).await;
        drop(frozen);
        Ok(())
    }

    /// Delays writes by up to 300 ms for the next `time`.
    pub async fn slow_down(&self, time: Duration) -> anyhow::Result<()> {
        for _ in 0..time.as_millis() / (FROZEN + THAWED).as_millis() {
            self.stall(FROZEN).await?;
            sleep(THAWED).await;
        }
        Ok(())
    }
}

impl Image {
    fn new() -> anyhow::Result<Self> {
        Ok(Self(memfd_create("image", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?.into()))
    }

    /// Returns the path at which other processes can open the image.
    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", process::id(), self.0.as_raw_fd())
    }
}

impl<'a> Frozen<'a> {
    fn new(volume: &'a Volume) -> anyhow::Result<Self> {
        run("fsfreeze", &["--freeze", volume.text()])?;
        Ok(Self(volume))
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        // This must succeed, because a process that is blocked on a frozen file system cannot be killed.
        run("fsfreeze", &["--unfreeze", self.0.text()]).expect("a frozen file system can be released");
    }
}
