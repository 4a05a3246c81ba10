//! Checks that a node stays up, stays within its memory limit and keeps serving one tenant while another attacks it.
//!
//! Each attack is compared with harmless requests of the same rate and size. The latencies are printed but not
//! asserted.
//!
//! - `FANFARE_ATTACKS=all` runs every attack, and `FANFARE_ATTACKS=Streams` runs only the named one.
//! - `FANFARE_ATTACKS_SUBACCOUNTS=14` runs each attack from 14 subaccounts as well as their parent.
//! - `FANFARE_ATTACKS_CLUSTER=1` uses three nodes.
//! - `FANFARE_ATTACKS_SECONDS` sets the duration of each run. The default is 3.

mod attack;
mod bystander;
mod documents;

use std::{
    env,
    fmt::Write,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{AccountLimits, LimitSettings, UpdateAccountLimitsRequest};
use fanfare_tests::{
    client::Client,
    cluster::Cluster,
    node::Node,
    receivers::{Behaviour, Receivers},
    variables::number,
};
use tokio::task::JoinSet;

use crate::{
    attack::{Attack, Attacker, Content, EVENTS_PER_SECOND_MAX},
    bystander::{Bystander, Latencies},
};

/// Both tenants share a single partition. Spare segments are disabled because writing them would dominate the
/// latencies.
const SETTINGS: [(&str, &str); 4] = [
    ("FANFARE_STORAGE__POOL_SEGMENTS_MAX", "0"),
    ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
    ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
    ("FANFARE_PUBLISH__PARTITIONS", "1"),
];
/// The usual default limit on open files.
const OPEN_FILES: u32 = 1024;
/// Settings that fit within [`OPEN_FILES`].
const FEW_FILES: [(&str, &str); 7] = [
    ("FANFARE_LISTEN__CONNECTIONS_MAX", "128"),
    ("FANFARE_SINKS__CONNECTIONS_MAX", "512"),
    ("FANFARE_STORAGE__SEGMENT_BYTES", "64MiB"),
    ("FANFARE_STORAGE__RETENTION_BYTES", "1GiB"),
    ("FANFARE_STORAGE__DEAD_LETTER_RETENTION_BYTES", "1GiB"),
    ("FANFARE_ACTIVITY__ATTEMPT_RETENTION_BYTES", "64MiB"),
    ("FANFARE_ACTIVITY__RETENTION_BYTES", "64MiB"),
];
/// The most memory that the node may use while it is under attack.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// The number of connections that the attacker uses. If it has subaccounts, each gets a part and at least one.
const CONNECTIONS: usize = 8;

struct Outcome {
    latencies: Latencies,
    requests: usize,
    memory_bytes_max: u64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_is_served_while_another_attacks() -> anyhow::Result<()> {
    let mut report = format!(
        "{:<16}{:<10}{:>28}{:>28}{:>8}\n",
        "attack", "operation", "harmless p50, p99 ms", "hostile p50, p99 ms", "ratio"
    );
    for attack in chosen()? {
        let harmless =
            run(attack, Content::Harmless).await.with_context(|| format!("harmless {attack:?}"))?;
        let hostile = run(attack, Content::Hostile).await.with_context(|| format!("{attack:?}"))?;
        compare(&mut report, attack, &harmless, &hostile)?;
    }
    println!("{report}");
    Ok(fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join("attacks.txt"), report)?)
}

fn chosen() -> anyhow::Result<Vec<Attack>> {
    let Ok(name) = env::var("FANFARE_ATTACKS") else {
        return Ok(Attack::ALL[..Attack::ORDINARY].to_vec());
    };
    let mut attacks = Attack::ALL.to_vec();
    attacks.retain(|attack| name == "all" || format!("{attack:?}") == name);
    ensure!(!attacks.is_empty(), "unknown attack FANFARE_ATTACKS={name}: expected one of {:?}", Attack::ALL);
    Ok(attacks)
}

async fn run(attack: Attack, content: Content) -> anyhow::Result<Outcome> {
    if env::var_os("FANFARE_ATTACKS_CLUSTER").is_some() {
        let mut cluster = Cluster::start(&SETTINGS).await?;
        let first = cluster.nodes.iter_mut().find(|node| node.key().is_ok()).context("a node has the key")?;
        return run_on(first, attack, content).await;
    }
    let mut node = match attack {
        Attack::HangingSinks => {
            Node::start_with_open_files(OPEN_FILES, &[&SETTINGS[..], &FEW_FILES].concat()).await?
        }
        _ => Node::start(&SETTINGS).await?,
    };
    run_on(&mut node, attack, content).await
}

async fn run_on(node: &mut Node, attack: Attack, content: Content) -> anyhow::Result<Outcome> {
    let keys = match attack {
        Attack::Unreadable => vec![node.key()?],
        _ => create_family(node, number("FANFARE_ATTACKS_SUBACCOUNTS", 0)?)?,
    };
    let address = node.address().context("the node is not running")?.to_owned();
    if attack == Attack::OverRate {
        let limits =
            Some(AccountLimits { events_per_second_max: Some(EVENTS_PER_SECOND_MAX), ..Default::default() });
        let mut accounts = Client::connect(&address, &node.key()?).await?.library().accounts();
        let settings = Some(LimitSettings { own: limits, ..LimitSettings::default() });
        accounts.update_account_limits(UpdateAccountLimitsRequest { settings, ..Default::default() }).await?;
    }
    let receivers = Arc::new(
        Receivers::start(0, [Behaviour::AcceptsAll, Behaviour::AcceptsAll, Behaviour::Rejects]).await?,
    );
    let bystander = Bystander::prepare(&address, &node.key()?, receivers.clone()).await?;
    let mut attackers = Vec::new();
    for key in &keys {
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS.div_ceil(keys.len()) {
            clients.push(Client::connect(&address, key).await?);
        }
        attackers.push(Attacker::prepare(attack, content, clients, address.clone(), &receivers).await?);
    }

    let sent = Arc::new(AtomicUsize::new(0));
    let mut attacking = JoinSet::new();
    for attacker in attackers {
        attacking.spawn(attacker.run(sent.clone()));
    }
    let latencies = bystander.run(number("FANFARE_ATTACKS_SECONDS", 3)?).await?;
    let memory_bytes_max = node.memory_bytes_max()?;
    ensure!(memory_bytes_max <= MEMORY_BYTES_MAX, "peak memory is too high: {} MiB", memory_bytes_max >> 20);
    let exit = node.stop().await?;
    ensure!(exit == Some(0), "the node exited with {exit:?}");
    attacking.shutdown().await;
    Ok(Outcome { latencies, requests: sent.load(Ordering::Relaxed), memory_bytes_max })
}

/// Creates the attacker's account and its subaccounts, and returns an admin key for each.
fn create_family(node: &Node, subaccounts: u64) -> anyhow::Result<Vec<String>> {
    let mut keys = vec![node.create_account("attacker")?];
    for number in 0..subaccounts {
        let id =
            node.cli(&["account", "create", &format!("attacker-{number}"), "--parent", "attacker"], "/id")?;
        keys.push(node.cli(&["key", "create", "--role", "admin", "--account", &id], "/secret")?);
    }
    Ok(keys)
}

fn compare(report: &mut String, attack: Attack, harmless: &Outcome, hostile: &Outcome) -> anyhow::Result<()> {
    let (before, after) = (&harmless.latencies, &hostile.latencies);
    for (name, before, after) in [
        ("publish", &before.publish, &after.publish),
        ("delivery", &before.delivery, &after.delivery),
        ("control", &before.control, &after.control),
    ] {
        let [before_half, before_most] = percentiles(before);
        let [after_half, after_most] = percentiles(after);
        let attack = format!("{attack:?}");
        writeln!(
            report,
            "{attack:<16}{name:<10}{before_half:>18.1}{before_most:>10.1}{after_half:>18.1}{after_most:>10.1}{:>8.1}",
            after_most / before_most
        )?;
    }
    writeln!(
        report,
        "{:<16}{:<10}{:>22} {:>5}{:>22} {:>5}",
        "",
        "requests, MiB",
        harmless.requests,
        harmless.memory_bytes_max >> 20,
        hostile.requests,
        hostile.memory_bytes_max >> 20
    )?;
    Ok(())
}

/// Returns the p50 and p99 latencies in milliseconds.
fn percentiles(latencies: &[Duration]) -> [f64; 2] {
    let mut sorted = latencies.to_vec();
    sorted.sort_unstable();
    [50, 99].map(|percent| sorted[sorted.len() * percent / 100].as_secs_f64() * 1_000.0)
}
