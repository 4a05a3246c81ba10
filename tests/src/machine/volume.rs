//! A file system of its own on a loop device, whose power, syncs, room and speed can fail.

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
/// Written and never synced before the power goes.
const UNSYNCED: &str = "unsynced";
const BALLAST: &str = "ballast";
/// The file system keeps some room for itself.
const ROUNDING_BYTES_MAX: u64 = 1 << 20;
/// After the last process on it has ended.
const UNMOUNT_DEADLINE: Duration = Duration::from_secs(10);
/// A slow disk takes nothing for so long, again and again, and a little in between.
const SLOW: Duration = Duration::from_millis(300);
const BETWEEN: Duration = Duration::from_millis(20);

/// A mounted file system: ext4, or the one that `FANFARE_FAULTS_FILESYSTEM` names.
pub struct Volume {
    image: Image,
    mount_point: PathBuf,
}

/// The bytes of a disk, in memory: a sync costs the same whatever else the real disk has to do.
struct Image(File);

/// A file system that takes no write until this is dropped.
struct Frozen<'a>(&'a Volume);

impl Volume {
    /// Makes an image of this size, and mounts it.
    ///
    /// # Errors
    /// If the machine lacks loop devices or the program that makes the file system.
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
        self.mount_point.to_str().expect("made of text")
    }

    fn format(&self) -> anyhow::Result<()> {
        let kind = env::var("FANFARE_FAULTS_FILESYSTEM").unwrap_or_else(|_| "ext4".to_owned());
        let options: &[&str] = match kind.as_str() {
            "ext4" => &["-q", "-F", "-m", "0"],
            "xfs" => &["-q", "-f"],
            _ => anyhow::bail!("FANFARE_FAULTS_FILESYSTEM={kind}: ext4 and xfs can lose their power"),
        };
        run(&format!("mkfs.{kind}"), &[options, &[&self.image.path()]].concat())?;
        self.mount()
    }

    /// # Errors
    /// If the file system is beyond recovery.
    pub fn mount(&self) -> anyhow::Result<()> {
        run("mount", &["-o", "loop", &self.image.path(), self.text()]).map(drop)
    }

    /// Every process on it must have ended.
    ///
    /// # Errors
    /// If it stays in use.
    pub async fn unmount(&self) -> anyhow::Result<()> {
        eventually("the end of a mount", UNMOUNT_DEADLINE, async || run("umount", &[self.text()]).map(drop))
            .await
    }

    /// Makes a new file system in place of the one that is not mounted: all data is gone.
    ///
    /// # Errors
    /// As [`Self::mount`].
    pub fn replace(&self) -> anyhow::Result<()> {
        self.format()
    }

    /// Kills the process on each volume. From then on nothing is written to any of them, and what was not synced is gone at the
    /// next mount.
    ///
    /// # Errors
    /// If a file system cannot do that.
    pub fn cut_power(processes: &[(u32, &Self)]) -> anyhow::Result<()> {
        let mut arguments = vec!["-c".to_owned(), SHUTDOWN.to_owned()];
        for (process, volume) in processes {
            fs::write(volume.mount_point.join(UNSYNCED), UNSYNCED.repeat(1000))?;
            arguments.extend([process.to_string(), volume.text().to_owned()]);
        }
        run("python3", &Vec::from_iter(arguments.iter().map(String::as_str))).map(drop)
    }

    /// True if the write that [`Self::cut_power`] had not synced is gone.
    #[must_use]
    pub fn has_lost_writes(&self) -> bool {
        let marker = self.mount_point.join(UNSYNCED);
        let is_there = fs::read(&marker).is_ok_and(|bytes| bytes == UNSYNCED.repeat(1000).into_bytes());
        // It may be gone altogether.
        fs::remove_file(marker).ok();
        !is_there
    }

    /// Every write that reaches the disk fails with EIO until [`Self::take_writes`], and so does the sync that waits for it.
    ///
    /// # Errors
    /// If the kernel cannot seal the image.
    pub fn fail_writes(&self) -> anyhow::Result<()> {
        // A smaller device would not do: ext4 takes a block beyond the end for a lack of memory, and its sync waits for ever.
        Ok(fcntl_add_seals(&self.image.0, SealFlags::FUTURE_WRITE)?)
    }

    /// Ends [`Self::fail_writes`] of a file system that is not mounted. A seal is for ever, so the image is copied.
    ///
    /// # Errors
    /// If memory is short.
    pub fn take_writes(&mut self) -> anyhow::Result<()> {
        let copy = Image::new()?;
        run("cp", &["--sparse=always", &self.image.path(), &copy.path()])?;
        self.image = copy;
        Ok(())
    }

    /// Leaves room for so many bytes.
    ///
    /// # Errors
    /// If the rest cannot be taken.
    pub fn fill(&self, left_bytes: u64) -> anyhow::Result<()> {
        let ballast = self.mount_point.join(BALLAST);
        let ballast = ballast.to_str().context("made of text")?;
        // The node takes room meanwhile. Asked for too much, the file system gives all that it has before it refuses.
        let taken_bytes = self.free_bytes()?.saturating_sub(left_bytes);
        run("fallocate", &["--length", &taken_bytes.to_string(), ballast]).ok();
        let left = self.free_bytes()?;
        ensure!(left <= left_bytes + ROUNDING_BYTES_MAX, "{left} bytes are left");
        Ok(())
    }

    fn free_bytes(&self) -> anyhow::Result<u64> {
        let free = run("stat", &["--file-system", "--format", "%a %S", self.text()])?;
        let (blocks, size) = free.split_once(' ').context("blocks and their size")?;
        Ok(blocks.parse::<u64>()? * size.parse::<u64>()?)
    }

    /// Gives back the room that [`Self::fill`] took.
    ///
    /// # Errors
    /// If it was not filled.
    pub fn make_room(&self) -> anyhow::Result<()> {
        fs::remove_file(self.mount_point.join(BALLAST))?;
        // Or the next loss of power would bring the file back.
        Ok(File::open(&self.mount_point)?.sync_all()?)
    }

    /// Takes no write for so long.
    ///
    /// # Errors
    /// If the file system cannot be frozen.
    pub async fn stall(&self, time: Duration) -> anyhow::Result<()> {
        let frozen = Frozen::new(self)?;
        sleep(time).await;
        drop(frozen);
        Ok(())
    }

    /// Takes writes 300 ms late, for so long.
    ///
    /// # Errors
    /// If the file system cannot be frozen.
    pub async fn slow_down(&self, time: Duration) -> anyhow::Result<()> {
        for _ in 0..time.as_millis() / (SLOW + BETWEEN).as_millis() {
            self.stall(SLOW).await?;
            sleep(BETWEEN).await;
        }
        Ok(())
    }
}

impl Image {
    fn new() -> anyhow::Result<Self> {
        Ok(Self(memfd_create("image", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?.into()))
    }

    /// The path by which other programs open the image.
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
        // A process that waits for a frozen disk cannot even be killed.
        run("fsfreeze", &["--unfreeze", self.0.text()]).expect("a frozen file system can be released");
    }
}
