//! Three machines made of this one: each has a network namespace, a file system of its own, and a node. Processes of the
//! suite are in a fourth namespace, which a bridge joins with the others; there is no way out.

mod volume;

use std::{
    env,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};

pub use self::volume::Volume;
use crate::node::Node;

/// The suite's own address, on the bridge.
pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 83, 0, 254);
/// Set in the process that has namespaces of its own.
const IS_INSIDE: &str = "FANFARE_TESTS_INSIDE";
const NAMESPACES: [&str; 9] =
    ["--net", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--mount-proc", "--"];
const MOUNT_POINTS: &str = "/run/disks";

/// A node, its disk and its network.
pub struct Machine {
    pub node: Node,
    pub volume: Volume,
    number: u8,
}

/// True in a process that [`isolate`] has started.
#[must_use]
pub fn is_isolated() -> bool {
    env::var_os(IS_INSIDE).is_some()
}

/// Refuses a machine on which [`isolate`] cannot work.
///
/// # Errors
/// If this process may not make namespaces.
pub fn check_isolation() -> anyhow::Result<()> {
    run("unshare", &[&NAMESPACES[..], &["true"]].concat()).map(drop).context(
        "this suite makes networks and disks of its own: it needs Linux, and root with CAP_SYS_ADMIN",
    )
}

/// Runs the test `name` of this program again, in namespaces of its own for network, mounts and processes: whatever it makes
/// is gone when it ends. `settings` are environment variables for it.
///
/// # Errors
/// If the test fails there.
pub fn isolate(name: &str, settings: &[(&str, &str)]) -> anyhow::Result<()> {
    let status = Command::new("unshare")
        .args(NAMESPACES)
        .arg(env::current_exe()?)
        .args(["--exact", name, "--nocapture"])
        .envs(settings.iter().copied())
        .env(IS_INSIDE, "true")
        .status()?;
    ensure!(status.success(), "{name} failed in its namespaces: {status}");
    Ok(())
}

/// Runs a program to its end; gives its output.
///
/// # Errors
/// If it cannot be started or fails; what it said is in the error.
pub fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let line = || format!("{program} {}", arguments.join(" "));
    let output = Command::new(program).args(arguments).output().with_context(line)?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}: {}", line(), output.status, said.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

impl Machine {
    /// Three machines whose nodes found a cluster together. `settings` are for all of them; each disk has so many bytes.
    ///
    /// # Errors
    /// If this process is not isolated, the machine lacks a program or a part of its kernel, or a node does not become ready.
    pub async fn start_three(disk_bytes: u64, settings: &[(&str, &str)]) -> anyhow::Result<Vec<Self>> {
        ensure!(is_isolated(), "machines are made in namespaces of their own only");
        run("mount", &["-t", "tmpfs", "tmpfs", "/run"])?;
        std::fs::create_dir(MOUNT_POINTS)?;
        run("ip", &["link", "set", "lo", "up"])?;
        run("ip", &["link", "add", "lan", "type", "bridge"])?;
        run("ip", &["address", "add", &format!("{HOST}/24"), "dev", "lan"])?;
        run("ip", &["link", "set", "lan", "up"])?;
        let addresses = [1, 2, 3].map(|number| format!("{}:7071", address(number)));
        let peers = serde_json::to_string(&addresses)?;
        let start = |number: u8| {
            let (peers, addresses) = (&peers, &addresses);
            async move {
                let network = join_network(number)?;
                let volume = Volume::create(format!("{MOUNT_POINTS}/{number}").into(), disk_bytes)?;
                let grpc = format!("{}:7070", address(number));
                let admin = format!("{}:7072", address(number));
                let own = &addresses[usize::from(number) - 1];
                let mut settings = settings.to_vec();
                settings.extend([
                    ("FANFARE_CLUSTER__INITIAL_PEERS", peers.as_str()),
                    ("FANFARE_CLUSTER__ADDRESS", own),
                    ("FANFARE_CLUSTER__ALLOW_PLAINTEXT", "true"),
                    ("FANFARE_LISTEN__PEERS", own),
                    ("FANFARE_LISTEN__GRPC", &grpc),
                    ("FANFARE_LISTEN__ADMIN", &admin),
                    ("FANFARE_LISTEN__ALLOW_PLAINTEXT", "true"),
                ]);
                let node = Node::start_founder_in(&network, volume.path().join("data"), &settings).await?;
                anyhow::Ok(Self { node, volume, number })
            }
        };
        let (first, second, third) = tokio::try_join!(start(1), start(2), start(3))?;
        Ok(vec![first, second, third])
    }

    /// Address of the node's peer port, by which the cluster knows it.
    #[must_use]
    pub fn peer_address(&self) -> String {
        format!("{}:7071", address(self.number))
    }

    /// Drops every packet that comes from `other`, until [`Self::hear_all`].
    ///
    /// # Errors
    /// If iptables refuses.
    pub fn ignore(&self, other: &Self) -> anyhow::Result<()> {
        self.filter(&[
            "--append",
            "INPUT",
            "--source",
            &address(other.number).to_string(),
            "--jump",
            "DROP",
        ])?;
        Ok(())
    }

    /// Ends what [`Self::ignore`] began. Gives the number of packets that were dropped.
    ///
    /// # Errors
    /// If iptables refuses.
    pub fn hear_all(&self) -> anyhow::Result<u64> {
        let rules = self.filter(&["--list", "INPUT", "--verbose", "--numeric", "--exact"])?;
        self.filter(&["--flush", "INPUT"])?;
        let dropped =
            rules.lines().skip(2).filter_map(|rule| rule.split_whitespace().next()?.parse::<u64>().ok());
        Ok(dropped.sum())
    }

    fn filter(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let network = format!("--net={}", network(self.number).display());
        run("nsenter", &[&[network.as_str(), "iptables", "--wait"], arguments].concat())
    }
}

fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 83, 0, number)
}

fn network(number: u8) -> PathBuf {
    Path::new("/run/netns").join(format!("machine-{number}"))
}

/// Makes a network namespace with one interface, whose other end is on the bridge.
fn join_network(number: u8) -> anyhow::Result<PathBuf> {
    let (name, outside) = (format!("machine-{number}"), format!("port-{number}"));
    run("ip", &["netns", "add", &name])?;
    run("ip", &["link", "add", &outside, "type", "veth", "peer", "name", "lan", "netns", &name])?;
    run("ip", &["link", "set", &outside, "master", "lan", "up"])?;
    run("ip", &["-n", &name, "address", "add", &format!("{}/24", address(number)), "dev", "lan"])?;
    run("ip", &["-n", &name, "link", "set", "lan", "up"])?;
    run("ip", &["-n", &name, "link", "set", "lo", "up"])?;
    Ok(network(number))
}
