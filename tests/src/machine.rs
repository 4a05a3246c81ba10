//! Three simulated machines on one host, each with its own network namespace, file system and node. The test runs in a
//! fourth namespace, which a bridge connects to the others. None of them has an uplink.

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

/// The test's own address on the bridge.
pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 83, 0, 254);
/// The environment variable that marks the process running inside the namespaces.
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

/// Returns `true` in a process started by [`isolate`].
#[must_use]
pub fn is_isolated() -> bool {
    env::var_os(IS_INSIDE).is_some()
}

/// Checks that this process can create the namespaces that [`isolate`] needs.
pub fn check_isolation() -> anyhow::Result<()> {
    run("unshare", &[&NAMESPACES[..], &["true"]].concat())
        .map(drop)
        .context("this suite creates networks and disks: run it on Linux as root with CAP_SYS_ADMIN")
}

/// Reruns the test `name` in new network, mount and PID namespaces, so that everything it creates is removed when it
/// exits. `settings` are additional environment variables.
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

/// Runs a command and returns its trimmed standard output. On failure, the error includes its standard error.
pub fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let line = || format!("{program} {}", arguments.join(" "));
    let output = Command::new(program).args(arguments).output().with_context(line)?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}: {}", line(), output.status, text.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

impl Machine {
    /// Starts a cluster on three machines with the same `settings` and a disk of `disk_bytes` each. The calling process
    /// must have been started by [`isolate`].
    pub async fn start_three(disk_bytes: u64, settings: &[(&str, &str)]) -> anyhow::Result<Vec<Self>> {
        ensure!(is_isolated(), "machines can only be created in a process started by isolate()");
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
                let node =
                    Node::start_initial_member_in(&network, volume.path().join("data"), &settings).await?;
                anyhow::Ok(Self { node, volume, number })
            }
        };
        let (first, second, third) = tokio::try_join!(start(1), start(2), start(3))?;
        Ok(vec![first, second, third])
    }

    /// Returns the node's peer address, which identifies it in the cluster status.
    #[must_use]
    pub fn peer_address(&self) -> String {
        format!("{}:7071", address(self.number))
    }

    /// Drops all packets from `other` until [`Self::unblock_all`] is called.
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

    /// Undoes [`Self::ignore`] and returns the number of dropped packets.
    pub fn unblock_all(&self) -> anyhow::Result<u64> {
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

/// Creates a network namespace and connects it to the bridge with a veth pair.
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
