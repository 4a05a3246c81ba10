//! A three-node cluster on loopback. Each node is a separate `fanfare serve` process, so that it can be killed.

use std::{
    env,
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::Context;
use fanfare_model::Secret;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::data_directory::first_key;

/// The difference between the ports of consecutive nodes.
const PORTS_APART: u16 = 100;
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct DevCluster {
    nodes: Vec<DevNode>,
}

struct DevNode {
    data_dir: PathBuf,
    log: PathBuf,
    grpc: SocketAddr,
    command: Command,
    process: Option<Child>,
}

impl DevCluster {
    /// Starts three nodes with their data under `folder`. The first node uses `port` for gRPC and the next port for
    /// peers. If `port` is 0, free ports are chosen.
    pub(super) fn start(folder: &Path, port: u16) -> anyhow::Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let ports = ports(folder, port)?;
        let peers: Vec<_> = ports.iter().map(|(_, peers)| peers.to_string()).collect();
        let list = serde_json::to_string(&peers)?;
        let mut nodes = Vec::new();
        for (number, (grpc, peers)) in (1..).zip(ports) {
            let data_dir = folder.join(format!("node-{number}"));
            let mut command = Command::new(env::current_exe()?);
            command.arg("serve").stdin(Stdio::null()).stdout(Stdio::null());
            command.envs([
                ("FANFARE_NODE__DATA_DIR", data_dir.display().to_string()),
                ("FANFARE_CLUSTER__INITIAL_PEERS", list.clone()),
                ("FANFARE_CLUSTER__ADDRESS", peers.to_string()),
                ("FANFARE_LISTEN__PEERS", peers.to_string()),
                ("FANFARE_LISTEN__GRPC", grpc.to_string()),
                ("FANFARE_LISTEN__ADMIN", String::new()),
                ("FANFARE_STORAGE__SEGMENT_BYTES", "16MiB".to_owned()),
                ("FANFARE_STORAGE__RETENTION_BYTES", "1GiB".to_owned()),
                ("FANFARE_STORAGE__POOL_SEGMENTS_MAX", "2".to_owned()),
                ("FANFARE_DELIVERY__ALLOW_HTTP", "true".to_owned()),
                ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]".to_owned()),
                ("FANFARE_TELEMETRY__LOG_FORMAT", "text".to_owned()),
            ]);
            let log = folder.join(format!("node-{number}.log"));
            let mut node = DevNode { data_dir, log, grpc, command, process: None };
            node.start()?;
            nodes.push(node);
        }
        Ok(Self { nodes })
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.grpc).collect()
    }

    /// Waits for the cluster to bootstrap and returns the first account's key.
    pub(super) async fn key(&self) -> anyhow::Result<Secret> {
        let first_key_written = async {
            loop {
                let mut files = self.nodes.iter().map(|node| node.data_dir.join(first_key::FILE));
                if let Some(text) = files.find_map(|file| fs::read_to_string(file).ok()) {
                    return Secret::new(text.trim().to_owned());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let log = self.nodes[0].log.display();
        timeout(BOOTSTRAP_TIMEOUT, first_key_written)
            .await
            .with_context(|| format!("the cluster did not bootstrap in time; see {log}"))
    }

    /// Kills node `number`, or starts it if it is not running. Returns the action taken, or `None` for an unknown node.
    pub(super) fn toggle(&mut self, number: usize) -> anyhow::Result<Option<&'static str>> {
        let Some(node) = number.checked_sub(1).and_then(|index| self.nodes.get_mut(index)) else {
            return Ok(None);
        };
        if let Some(mut process) = node.process.take() {
            process.kill()?;
            process.wait()?;
            return Ok(Some("killed"));
        }
        node.start()?;
        Ok(Some("started"))
    }

    /// Shuts down all nodes gracefully and concurrently.
    pub(super) async fn stop(mut self) {
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            if let Some(id) = i32::try_from(process.id()).ok().and_then(Pid::from_raw) {
                // This fails harmlessly if the process has already exited.
                kill_process(id, Signal::TERM).ok();
            }
        }
        let ended = async {
            for process in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
                while matches!(process.try_wait(), Ok(None)) {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        if timeout(STOP_TIMEOUT, ended).await.is_err() {
            tracing::warn!("some nodes did not shut down in time; killing them");
        }
    }
}

impl DevNode {
    fn start(&mut self) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("cannot write {}", self.log.display()))?;
        self.process = Some(self.command.stderr(log).spawn().context("cannot start a node")?);
        Ok(())
    }
}

impl Drop for DevNode {
    fn drop(&mut self) {
        // No node may outlive the command, however the command exits.
        if let Some(process) = &mut self.process {
            process.kill().ok();
            process.wait().ok();
        }
    }
}

/// Returns the gRPC and peer addresses of three nodes. Automatically chosen ports are saved, because the cluster must
/// use the same ports after a restart.
fn ports(folder: &Path, first: u16) -> anyhow::Result<Vec<(SocketAddr, SocketAddr)>> {
    let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if first > 0 {
        let last = first.checked_add(2 * PORTS_APART + 1);
        anyhow::ensure!(
            last.is_some(),
            "--port {first} is too high: a three-node cluster uses ports up to 201 above it"
        );
        return Ok((0..3)
            .map(|node| first + node * PORTS_APART)
            .map(|port| (at(port), at(port + 1)))
            .collect());
    }
    let kept = folder.join("ports");
    if let Ok(text) = fs::read_to_string(&kept) {
        return Ok(serde_json::from_str(&text)?);
    }
    let mut listeners = Vec::new();
    for _ in 0..6 {
        listeners.push(TcpListener::bind(at(0))?);
    }
    let addresses = listeners.iter().map(TcpListener::local_addr).collect::<Result<Vec<_>, _>>()?;
    let ports: Vec<_> = addresses.chunks(2).map(|pair| (pair[0], pair[1])).collect();
    fs::write(&kept, serde_json::to_string(&ports)?)?;
    Ok(ports)
}

/// Returns the numbers typed on standard input, one per line.
pub(super) fn typed_numbers() -> mpsc::Receiver<usize> {
    let (numbers, typed) = mpsc::channel(1);
    // Reading the terminal cannot be interrupted, so use a detached thread that ends with the process.
    thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if let Ok(number) = line.trim().parse()
                && numbers.blocking_send(number).is_err()
            {
                return;
            }
        }
    });
    typed
}
