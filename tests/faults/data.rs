//! Faults that corrupt or destroy the data on one machine.

use std::{fs, time::Duration};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{NodeState, ReplicaState};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::Client,
    segments::{damage_after, segments_with},
};

use crate::cluster::Cluster;

/// The ID prefix of one key's events.
const DAMAGED: &[u8] = b"key-0-";
/// The distance from the prefix to the flipped bit, which skips the sequence number in the ID.
const DISTANCE: usize = 7;
const DEADLINE: Duration = Duration::from_secs(60);

/// Flips a bit while the node is down, and waits until the node quarantines the damaged files.
pub(crate) async fn flip(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let node = &mut cluster.machines[target].node;
    node.kill()?;
    let quarantine = node.directory().join("quarantine");
    if quarantine.exists() {
        fs::remove_dir_all(&quarantine)?;
    }
    // Startup checks only the newest segment. Damage in older ones is detected when they are read.
    let segments = segments_with(node.directory(), DAMAGED)?;
    damage_after(&segments[segments.len() - 1..], DAMAGED, DISTANCE)?;
    node.restart().await?;
    eventually("the damaged files to be quarantined", DEADLINE, async || {
        ensure!(quarantine.exists(), "there is no quarantine");
        Ok(true)
    })
    .await
}

/// Wipes a machine's disk and replaces the lost node with a new one.
pub(crate) async fn wipe(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let lost = lose_disk(cluster, target).await?;
    let other = &cluster.clients[(target + 1) % cluster.clients.len()];
    // The empty node blocks until it is admitted as the replacement.
    let ((), new) = tokio::try_join!(cluster.machines[target].node.restart(), replace(other, lost))?;
    Ok(new != lost)
}

/// Like [`wipe`], but also kills and restarts the leader while the new node catches up, which temporarily loses the
/// quorum. Returns `true` if the new node had not finished catching up by then.
pub(crate) async fn wipe_and_kill_leader(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let leader = cluster.wait_until_healthy().await?;
    let lost = lose_disk(cluster, target).await?;
    let third = (0..).find(|index| ![target, leader].contains(index)).expect("three machines");
    let other = &cluster.clients[third];
    let [empty, leader] = cluster.machines.get_disjoint_mut([target, leader])?;
    let interrupted = async {
        let new = replace(other, lost).await?;
        let lacks_replica = eventually("the new node to be up", DEADLINE, async || {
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
        Ok(lacks_replica)
    };
    let ((), lacks_replica) = tokio::try_join!(empty.node.restart(), interrupted)?;
    Ok(lacks_replica)
}

/// Kills a node, wipes its disk and returns its ID.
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

/// Replaces the node `lost` and returns the ID of the new node.
async fn replace(client: &Client, lost: u64) -> anyhow::Result<u64> {
    eventually("a new node in place of the lost one", DEADLINE, async || {
        Ok(client.replace_node(lost).await?.id)
    })
    .await
}
