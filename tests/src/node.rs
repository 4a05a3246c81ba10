//! A node that runs as a separate process, with a data directory that survives restarts.

use std::{
    env,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, ChildStderr, Command, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use fanfare_testkit::eventually;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::oneshot,
    time::{interval, timeout},
};

use crate::disk::Disk;

const START_DEADLINE: Duration = Duration::from_secs(30);
/// Longer than the node waits for in-flight requests during shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(30);

const ADMIN_DEADLINE: Duration = Duration::from_secs(10);

/// A data directory and, while the node is running, its process.
pub struct Node {
    directory: PathBuf,
    /// Removes the directory when the node is dropped.
    _temporary: Option<TempDir>,
    command: Command,
    running: Option<Running>,
}

struct Running {
    process: Child,
    addresses: Addresses,
}

/// Addresses of a node's ports.
#[derive(Default)]
struct Addresses {
    grpc: String,
    /// The address without a URL scheme.
    admin: String,
}

/// Returns the path of the binary under test: `FANFARE_BINARY`, or the one that Cargo built for the server's tests.
///
/// # Errors
/// If neither is available.
pub fn binary() -> anyhow::Result<PathBuf> {
    let path = env::var("FANFARE_BINARY")
        .or_else(|_| env::var("CARGO_BIN_EXE_fanfare"))
        .context("set FANFARE_BINARY to the binary under test, such as target/release/fanfare")?;
    anyhow::ensure!(Path::new(&path).exists(), "FANFARE_BINARY={path} does not exist: build it first");
    Ok(std::path::absolute(path)?)
}

impl Node {
    /// Starts a node in a new directory and waits until it is ready. `settings` are environment variables such as
    /// `("FANFARE_STORAGE__RETENTION", "10s")`.
    pub async fn start(settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        bootstrap(Command::new(binary()?), directory.path(), settings)?;
        let mut command = Command::new(binary()?);
        command.arg("serve").arg("--data-dir").arg(directory.path());
        let mut node = Self::start_with(directory.path().to_owned(), command, settings).await?;
        node._temporary = Some(directory);
        Ok(node)
    }

    /// Like [`Self::start`], but sets the soft and hard limits on open files to `open_files`.
    pub async fn start_with_open_files(open_files: u32, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        bootstrap(Command::new(binary()?), directory.path(), settings)?;
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("ulimit -n {open_files} && exec \"$0\" \"$@\"")).arg(binary()?);
        command.arg("serve").arg("--data-dir").arg(directory.path());
        let mut node = Self::start_with(directory.path().to_owned(), command, settings).await?;
        node._temporary = Some(directory);
        Ok(node)
    }

    /// Like [`Self::start`], but puts the data directory on `disk`.
    pub async fn start_on(disk: &Disk, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let data = disk.path().join("data");
        bootstrap(disk.command(&binary()?), &disk.inside().join("data"), settings)?;
        let mut command = disk.command(&binary()?);
        command.arg("serve").arg("--data-dir").arg(disk.inside().join("data"));
        Self::start_with(data, command, settings).await
    }

    /// Starts an initial cluster member, which bootstraps the cluster with the peers listed in `settings`.
    pub async fn start_initial_member(directory: PathBuf, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let mut command = Command::new(binary()?);
        command.arg("serve").arg("--data-dir").arg(&directory);
        Self::start_with(directory, command, settings).await
    }

    /// Like [`Self::start_initial_member`], but runs the node in the network namespace `network`.
    pub async fn start_initial_member_in(
        network: &Path,
        directory: PathBuf,
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", network.display())).arg("--").arg(binary()?);
        command.arg("serve").arg("--data-dir").arg(&directory);
        Self::start_with(directory, command, settings).await
    }

    async fn start_with(
        directory: PathBuf,
        command: Command,
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let mut node = Self { directory, _temporary: None, command, running: None };
        node.command
            .env("FANFARE_LISTEN__GRPC", "127.0.0.1:0")
            .env("FANFARE_LISTEN__ADMIN", "127.0.0.1:0")
            .env("FANFARE_TELEMETRY__LOG_FORMAT", "json")
            .envs(settings.iter().copied())
            .stderr(Stdio::piped());
        node.restart().await?;
        Ok(node)
    }

    /// Starts a new process on the same directory. If it does not become ready, the error includes its log.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        let mut process = self.command.spawn()?;
        let log = process.stderr.take().context("stderr is piped")?;
        let (ready_sender, mut ready) = oneshot::channel();
        tokio::task::spawn_blocking(move || follow(log, ready_sender));
        let running = self.running.insert(Running { process, addresses: Addresses::default() });
        running.addresses = match timeout(START_DEADLINE, &mut ready).await {
            Ok(addresses) => addresses??,
            Err(_) => {
                // Killing the process closes its log, which the error then includes.
                running.process.kill()?;
                return ready
                    .await?
                    .and(Err(anyhow!("it was killed")))
                    .context("the node was not ready in time");
            }
        };
        Ok(())
    }

    /// Creates an account and returns an admin API key for it. The node must be running.
    pub fn create_account(&self, name: &str) -> anyhow::Result<String> {
        let account = self.cli(&["account", "create", name], "/id")?;
        self.cli(&["key", "create", "--role", "admin", "--account", &account], "/secret")
    }

    /// Runs a client command with the first account's key, and returns the string at a JSON pointer in its output.
    pub fn cli(&self, command: &[&str], pointer: &str) -> anyhow::Result<String> {
        let (address, key) = (self.address().context("the node is not running")?, self.key()?);
        let output = Command::new(binary()?)
            .args(command)
            .args(["--output", "json", "--addr", address, "--key", &key])
            .output()?;
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let response: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        Ok(response
            .pointer(pointer)
            .and_then(serde_json::Value::as_str)
            .with_context(|| format!("no {pointer} in {response}"))?
            .to_owned())
    }

    /// Sends SIGTERM, waits for the process to exit, and returns its exit code.
    pub async fn stop(&mut self) -> anyhow::Result<Option<i32>> {
        let mut running = self.running.take().context("the node is not running")?;
        let signalled = Command::new("kill").arg("-TERM").arg(running.process.id().to_string()).status()?;
        anyhow::ensure!(signalled.success(), "the process has already exited");
        let mut pause = interval(Duration::from_millis(10));
        let exit = async {
            loop {
                pause.tick().await;
                if let Some(status) = running.process.try_wait()? {
                    return anyhow::Ok(status.code());
                }
            }
        };
        timeout(STOP_DEADLINE, exit).await.context("the node did not exit after SIGTERM")?
    }

    /// Returns the peak resident memory of the running process, in bytes. Linux only.
    pub fn memory_bytes_max(&self) -> anyhow::Result<u64> {
        let running = self.running.as_ref().context("the node is not running")?;
        let status = std::fs::read_to_string(format!("/proc/{}/status", running.process.id()))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("a peak")?;
        Ok(peak.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
    }

    /// Returns `true` if a thread of the running process is blocked on disk I/O. Linux only.
    pub fn waits_for_disk(&self) -> anyhow::Result<bool> {
        let running = self.running.as_ref().context("the node is not running")?;
        for thread in std::fs::read_dir(format!("/proc/{}/task", running.process.id()))? {
            let status = std::fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
            if status.lines().any(|line| line.starts_with("State:\tD")) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Sends SIGKILL after `delay`. Callers pass a random delay to interrupt the node at an arbitrary point.
    pub async fn kill_after(&mut self, delay: Duration) -> anyhow::Result<()> {
        tokio::time::sleep(delay).await;
        self.kill()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        let mut running = self.running.take().context("the node is not running")?;
        running.process.kill()?;
        running.process.wait()?;
        Ok(())
    }

    pub fn pid(&self) -> anyhow::Result<u32> {
        Ok(self.running.as_ref().context("the node is not running")?.process.id())
    }

    /// Sends the signal with the given name, such as `TERM`.
    pub fn signal(&self, name: &str) -> anyhow::Result<()> {
        let process = self.pid()?.to_string();
        let sent = Command::new("kill").args(["-s", name, &process]).status()?;
        anyhow::ensure!(sent.success(), "kill -s {name} {process}: {sent}");
        Ok(())
    }

    /// Returns `true` if the process has exited on its own. Fails if it was stopped or killed.
    pub fn has_ended(&mut self) -> anyhow::Result<bool> {
        let running = self.running.as_mut().context("the node is not running")?;
        Ok(running.process.try_wait()?.is_some())
    }

    /// Waits for the process to exit on its own.
    pub async fn ended(&mut self) -> anyhow::Result<ExitStatus> {
        let running = self.running.as_mut().context("the node is not running")?;
        let status = eventually("the process to exit", START_DEADLINE, || {
            let status = running.process.try_wait();
            std::future::ready(
                status.map_err(Into::into).and_then(|status| status.context("the process is still running")),
            )
        });
        let status = status.await?;
        self.running = None;
        Ok(status)
    }

    /// Returns the gRPC URL of the running process, such as `http://127.0.0.1:4000`.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.running.as_ref().map(|running| running.addresses.grpc.as_str())
    }

    /// Sends `GET path` to the admin port and returns the response status and body.
    pub async fn admin_get(&self, path: &str) -> anyhow::Result<(u16, String)> {
        let address = &self.running.as_ref().context("the node is not running")?.addresses.admin;
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        // The admin port closes the connection after each response.
        timeout(ADMIN_DEADLINE, stream.read_to_string(&mut response)).await??;
        let (head, body) = response.split_once("\r\n\r\n").context("a head")?;
        let status = head.split(' ').nth(1).context("a status")?.parse()?;
        Ok((status, body.to_owned()))
    }

    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the first account's API key. In a cluster, only one node has it.
    pub fn key(&self) -> anyhow::Result<String> {
        let path = self.directory.join("first-key");
        let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(text.trim().to_owned())
    }
}

/// Runs `fanfare init` on `directory`.
pub fn bootstrap(mut command: Command, directory: &Path, settings: &[(&str, &str)]) -> anyhow::Result<()> {
    let output =
        command.arg("init").arg("--data-dir").arg(directory).envs(settings.iter().copied()).output()?;
    anyhow::ensure!(output.status.success(), "init failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Sends the addresses from the `ready` log line to `ready_sender`, then keeps reading so that the pipe never fills up.
fn follow(log: ChildStderr, ready_sender: oneshot::Sender<anyhow::Result<Addresses>>) -> anyhow::Result<()> {
    let mut lines = BufReader::new(log).lines();
    if ready_sender.send(ready_addresses(&mut lines)).is_err() {
        return Ok(());
    }
    for line in lines {
        eprintln!("node: {}", line?);
    }
    Ok(())
}

fn ready_addresses(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> anyhow::Result<Addresses> {
    let mut log = Vec::new();
    for line in lines {
        let line = line?;
        let parsed: serde_json::Value = serde_json::from_str(&line).unwrap_or_default();
        let fields = &parsed["fields"];
        if fields["message"] == "ready" {
            let address = |port| fields[port].as_str().with_context(|| format!("{port} in the ready line"));
            return Ok(Addresses {
                grpc: format!("http://{}", address("grpc")?),
                admin: address("admin")?.to_owned(),
            });
        }
        log.push(line);
    }
    bail!("the node stopped before it was ready:\n{}", log.join("\n"))
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may already have exited. It must not outlive the test.
        if self.process.kill().is_ok() {
            self.process.wait().ok();
        }
    }
}
