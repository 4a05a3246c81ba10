//! A cluster of three nodes on loopback, each `fanfare serve` in a process of its own, so that any of them can be killed.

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

/// Distance of the ports of two nodes.
const PORTS_APART: u16 = 100;
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const LOOK: Duration = Duration::from_millis(50);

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
    /// Starts three nodes with their data below `folder`. The first has `port` for gRPC and the next one for its peers; 0
    /// takes any free ones.
    ///
    /// # Errors
    /// If a process cannot be started.
    pub(super) fn start(folder: &Path, port: u16) -> anyhow::Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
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

    /// The key of the cluster's first account, when the nodes have founded the cluster.
    ///
    /// # Errors
    /// If they do not in time.
    pub(super) async fn key(&self) -> anyhow::Result<Secret> {
        let made = async {
            loop {
                let mut files = self.nodes.iter().map(|node| node.data_dir.join(first_key::FILE));
                if let Some(text) = files.find_map(|file| fs::read_to_string(file).ok()) {
                    return Secret::new(text.trim().to_owned());
                }
                sleep(LOOK).await;
            }
        };
        let log = self.nodes[0].log.display();
        timeout(FOUNDING_TIMEOUT, made)
            .await
            .with_context(|| format!("the cluster was not founded; see {log}"))
    }

    /// Kills node `number`, or starts it if it does not run. What was done, in words; none without such a node.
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

    /// Stops all nodes in order, at once.
    pub(super) async fn stop(mut self) {
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            if let Some(id) = i32::try_from(process.id()).ok().and_then(Pid::from_raw) {
                // One that has ended by itself needs no signal.
                kill_process(id, Signal::TERM).ok();
            }
        }
        let ended = async {
            for process in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
                while matches!(process.try_wait(), Ok(None)) {
                    sleep(LOOK).await;
                }
            }
        };
        if timeout(STOP_TIMEOUT, ended).await.is_err() {
            tracing::warn!("nodes still run after the time for a stop; they are killed");
        }
    }
}

impl DevNode {
    fn start(&mut self) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("write {}", self.log.display()))?;
        self.process = Some(self.command.stderr(log).spawn().context("start a node")?);
        Ok(())
    }
}

impl Drop for DevNode {
    fn drop(&mut self) {
        // None outlives the command, however it ends.
        if let Some(process) = &mut self.process {
            process.kill().ok();
            process.wait().ok();
        }
    }
}

/// Ports for gRPC and peers of three nodes. A cluster keeps those that it was founded with.
fn ports(folder: &Path, first: u16) -> anyhow::Result<Vec<(SocketAddr, SocketAddr)>> {
    let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if first > 0 {
        let last = first.checked_add(2 * PORTS_APART + 1);
        anyhow::ensure!(last.is_some(), "--port {first}: three nodes take ports up to 201 above it");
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

/// Numbers that are typed, one a line.
pub(super) fn typed_numbers() -> mpsc::Receiver<usize> {
    let (numbers, typed) = mpsc::channel(1);
    // A thread of its own, which ends with the process: a read of the terminal cannot be interrupted.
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
