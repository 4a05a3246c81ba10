//! Data that is damaged or gone on one machine.

use std::{fs, time::Duration};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{NodeState, ReplicaState};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::Client,
    segments::{damage_after, segments_with},
};

use crate::cluster::Cluster;

/// Begin of the ids of one key's events.
const DAMAGED: &[u8] = b"key-0-";
/// Beyond the number in the id.
const DISTANCE: usize = 7;
const DEADLINE: Duration = Duration::from_secs(60);

/// A bit flips while the node is down. It has bitten if the node found that out.
pub(crate) async fn flip(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let node = &mut cluster.machines[target].node;
    node.kill()?;
    let quarantine = node.directory().join("quarantine");
    if quarantine.exists() {
        fs::remove_dir_all(&quarantine)?;
    }
    // A start looks at the newest segment. Damage in an older one is found by the reads that need it.
    let segments = segments_with(node.directory(), DAMAGED)?;
    damage_after(&segments[segments.len() - 1..], DAMAGED, DISTANCE)?;
    node.restart().await?;
    eventually("damaged files that are put away", DEADLINE, async || {
        ensure!(quarantine.exists(), "there is no quarantine");
        Ok(true)
    })
    .await
}

/// The disk is replaced by an empty one, and a new node takes the lost one's place.
pub(crate) async fn wipe(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let lost = lose_disk(cluster, target).await?;
    let other = &cluster.clients[(target + 1) % cluster.clients.len()];
    // The empty node waits for its place.
    let ((), new) = tokio::try_join!(cluster.machines[target].node.restart(), replace(other, lost))?;
    Ok(new != lost)
}

/// As [`wipe`], and the leader is killed and started again while it fills the new node: no majority is left meanwhile. It has
/// bitten if the new node lacked a copy then.
pub(crate) async fn wipe_and_kill_leader(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let leader = cluster.heal().await?;
    let lost = lose_disk(cluster, target).await?;
    let third = (0..).find(|place| ![target, leader].contains(place)).expect("three machines");
    let other = &cluster.clients[third];
    let [empty, leader] = cluster.machines.get_disjoint_mut([target, leader])?;
    let interrupted = async {
        let new = replace(other, lost).await?;
        let lacks_copy = eventually("the new node's first answer", DEADLINE, async || {
            let status = other.cluster().await?;
            ensure!(
                status.nodes.iter().any(|node| node.id == new && node.state() == NodeState::Up),
                "{status:?}"
            );
            let mut replicas = status.partitions.iter().flat_map(|partition| &partition.replicas);
            Ok(replicas.any(|replica| replica.node_id == new && replica.state() != ReplicaState::Voter))
        })
        .await?;
        leader.node.kill()?;
        leader.node.restart().await?;
        Ok(lacks_copy)
    };
    let ((), lacks_copy) = tokio::try_join!(empty.node.restart(), interrupted)?;
    Ok(lacks_copy)
}

/// Kills the node, and gives its machine an empty disk. The id of the lost node.
async fn lose_disk(cluster: &mut Cluster, target: usize) -> anyhow::Result<u64> {
    let machine = &mut cluster.machines[target];
    let status = cluster.clients[target].cluster().await?;
    let lost =
        status.nodes.iter().find(|node| node.address == machine.peer_address()).context("the node")?.id;
    machine.node.kill()?;
    machine.volume.unmount().await?;
    machine.volume.replace()?;
    Ok(lost)
}

/// The id of the node that is expected in the place of `lost`.
async fn replace(client: &Client, lost: u64) -> anyhow::Result<u64> {
    eventually("a new node in place of the lost one", DEADLINE, async || {
        Ok(client.replace_node(lost).await?.id)
    })
    .await
}
