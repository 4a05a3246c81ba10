//! A small in-memory disk in a private mount namespace.

use std::{
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, ensure};
use tempfile::TempDir;

/// A tmpfs mount that is removed on drop. Stop any process that uses it first.
pub struct Disk {
    holder: Child,
    path: PathBuf,
    mount_point: TempDir,
}

impl Disk {
    /// Mounts a disk of the given size. Requires root on Linux.
    pub fn new(mebibytes: u32) -> anyhow::Result<Self> {
        let mount_point = tempfile::tempdir()?;
        let mount = format!(
            "mount -t tmpfs -o size={mebibytes}m tmpfs \"$1\" && echo mounted && exec sleep infinity"
        );
        let mut holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", &mount, "sh"])
            .arg(mount_point.path())
            .stdout(Stdio::piped())
            .spawn()
            .context("run unshare (util-linux)")?;
        let mut text = String::new();
        BufReader::new(holder.stdout.take().context("stdout is piped")?).read_line(&mut text)?;
        let inside = mount_point.path().strip_prefix("/")?;
        let path = Path::new("/proc").join(holder.id().to_string()).join("root").join(inside);
        let disk = Self { holder, path, mount_point };
        ensure!(text == "mounted\n", "cannot mount a tmpfs: run this suite as root with CAP_SYS_ADMIN");
        Ok(disk)
    }

    /// Returns the disk's path as seen from outside its namespace.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk's path as seen from inside its namespace.
    #[must_use]
    pub fn inside(&self) -> &Path {
        self.mount_point.path()
    }

    /// Returns a command that runs `binary` in the disk's namespace. `nsenter` does not fork, so the PID is the same.
    #[must_use]
    pub fn command(&self, binary: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target"]).arg(self.holder.id().to_string()).arg("--").arg(binary);
        command
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The process may already have exited.
        if self.holder.kill().is_ok() {
            self.holder.wait().ok();
        }
    }
}
