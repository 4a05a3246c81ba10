//! Tests of accepting data loss, including crashes during the repair.

use std::sync::Arc;

use fanfare_log::{MemoryFileSystem, memory::Keep};

use super::cluster::{leader, leave, publish, three_on, trim_to};
use super::ledger::{Ledger, add, trim};
use super::node::{Files, GROUP, Node};
use super::recovery::{cannot_open, edit_checkpoint, with_entries, with_entries_in};
use crate::{
    Anchor, GroupDamage, NoPeers, Repair, RepairError, StateMachine, transport::memory::MemoryNetwork,
};

const FILLER: u8 = 9;

/// Returns an empty state whose log starts at `anchor`.
fn empty_state(anchor: Anchor) -> Vec<u8> {
    let mut ledger = Ledger::anchored(Arc::default());
    ledger.anchor = Some(anchor);
    ledger.checkpoint()
}

fn inspect(files: &Files) -> GroupDamage {
    let store = files.store();
    let found = Repair { store: &store, group: GROUP }.inspect().unwrap();
    store.close();
    found
}

fn accept(files: &Files) -> GroupDamage {
    let store = files.store();
    let accepted = Repair { store: &store, group: GROUP }.accept_loss(FILLER, empty_state).unwrap();
    store.close();
    accepted
}

/// Repairs the group if it is damaged, and leaves it unchanged otherwise.
fn repair(files: &Files, scenario: &str) {
    let is_whole =
        |found: GroupDamage| found.log.damaged.is_empty() && !found.log.needs_repair && found.state.is_none();
    if !is_whole(inspect(files)) {
        accept(files);
        assert!(is_whole(inspect(files)), "{scenario}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_restores_lost_voters_after_any_crash() {
    let fs = MemoryFileSystem::default();
    let (node, _) = with_entries_in(Files::over(fs.clone()), 60).await;
    let files = node.stop().await;
    edit_checkpoint(&files, |bytes| bytes.truncate(10));
    let paths = fs.paths();
    let first = paths.iter().find(|path| path.extension().is_some_and(|ext| ext == "seg")).unwrap();
    fs.flip(first, 520, 1);
    // The damage is at the start of the log.
    let fs = fs.crashed(|_| Keep::All);
    let accepted = accept(&Files::over(fs.clone()));
    assert_eq!(accepted.log.damaged.first().map(|lost| lost.indexes.clone()), Some(0..1));

    for operations in 0..=fs.operations() {
        for keep in [Keep::Nothing, Keep::All] {
            let files = Files::over(fs.after(operations).crashed(|_| keep));
            let scenario = format!("{keep:?} of {operations} operations");
            repair(&files, &scenario);
            let node = Node::open(files, 1, Arc::new(NoPeers)).await;
            let term = node.leading().await;
            assert_eq!(node.apply(term, add(1, b"c")).await.base_offset, 120, "{scenario}");
            let sum = 60 * (u64::from(b'a') + u64::from(b'b')) + u64::from(b'c');
            assert_eq!(node.group.read(|ledger| ledger.sum), sum, "{scenario}");
            node.stop().await;
        }
    }
}

#[tokio::test]
async fn checkpoint_below_the_log_start_counts_as_lost_state() {
    let (node, _) = with_entries(10).await;
    let files = node.stop().await;
    let mut old = Vec::new();
    edit_checkpoint(&files, |bytes| old.clone_from(bytes));
    let node = Node::open(files, 1, Arc::new(NoPeers)).await;
    let term = node.leading().await;
    for _ in 0..30 {
        node.apply(term, add(2, b"ab")).await;
    }
    let anchor = node.group.read(|ledger| ledger.seen[29].clone());
    node.apply(term, trim(&anchor)).await;
    node.purges_upto(anchor.position.index).await;
    let files = node.stop().await;
    edit_checkpoint(&files, |bytes| *bytes = old);

    let what = cannot_open(files.clone()).await;
    assert!(what.contains("but the log was purged up to"), "{what}");
    let found = inspect(&files);
    let state = found.state.expect("the state below the log's start is gone");
    assert!(state.contains(&format!("checkpoint-{GROUP} is at index")), "{state}");
    assert_eq!(found.log.damaged, []);
    assert_eq!(accept(&files).state, Some(state));
    assert_eq!(inspect(&files).state, None);
    let node = Node::open(files, 1, Arc::new(NoPeers)).await;
    let term = node.leading().await;
    assert_eq!(node.apply(term, add(1, b"c")).await.base_offset, 80);
    node.stop().await;
}

/// Every file with its content.
fn contents(fs: &MemoryFileSystem) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let read = |path: std::path::PathBuf| (path.clone(), fs.content(&path).unwrap());
    fs.paths().into_iter().map(read).collect()
}

/// Asserts that accepting the loss is rejected because the replica has peers, and that nothing changes.
fn assert_rejected(fs: &MemoryFileSystem, scenario: &str) {
    let files = Files::over(fs.clone());
    // Opening the store writes to the journal, so compare the files between two opens.
    let found = inspect(&files);
    assert!(found.members.is_some_and(|members| members.contains("replica 3 on node 3")), "{scenario}");
    let store = files.store();
    let before = contents(fs);
    let rejected = Repair { store: &store, group: GROUP }.accept_loss(FILLER, empty_state);
    assert_eq!(contents(fs), before, "{scenario}");
    store.close();
    let Err(RepairError::HasPeers { group: GROUP, members }) = rejected else {
        panic!("{scenario}: {rejected:?}");
    };
    for replica in 1..=3 {
        assert!(members.contains(&format!("replica {replica} on node {replica}")), "{scenario}: {members}");
    }
}

/// Starts three replicas, then stops a follower and returns its files.
async fn victim_of_three(trimmed_to: Option<usize>) -> MemoryFileSystem {
    let network = MemoryNetwork::default();
    let disks = [(); 3].map(|()| MemoryFileSystem::default());
    let mut nodes = three_on(&network, &disks).await;
    let (at, term) = leader(&nodes).await;
    publish(&nodes[at], term, 60).await;
    let victim = (at + 1) % 3;
    let last = nodes[at].group.read(|ledger| ledger.seen.last().unwrap().position.index);
    nodes[victim].applies_upto(last).await;
    if let Some(nth) = trimmed_to {
        let anchor = trim_to(&nodes[at], term, nth).await;
        nodes[victim].purges_upto(anchor.position.index).await;
    }
    leave(&network, nodes.remove(victim)).await;
    for node in nodes {
        leave(&network, node).await;
    }
    disks[victim].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_peers_cannot_accept_loss_whatever_is_damaged() {
    let fs = victim_of_three(Some(30)).await;
    edit_checkpoint(&Files::over(fs.clone()), |bytes| bytes.truncate(10));
    assert_rejected(&fs, "the checkpoint, and the first memberships are purged");

    let fs = victim_of_three(None).await;
    let segment =
        fs.paths().into_iter().find(|path| path.extension().is_some_and(|ext| ext == "seg")).unwrap();
    (600..3600).step_by(300).for_each(|at| fs.flip(&segment, at, 1));
    assert_rejected(&fs, "committed entries");

    edit_checkpoint(&Files::over(fs.clone()), |bytes| bytes.truncate(10));
    assert_rejected(&fs, "committed entries, the first membership and the checkpoint");

    let record = fs.paths().into_iter().find(|path| path.ends_with(format!("members-{GROUP}"))).unwrap();
    fs.flip(&record, 40, 1);
    let store = Files::over(fs).store();
    let rejected = Repair { store: &store, group: GROUP }.accept_loss(FILLER, empty_state);
    store.close();
    let Err(RepairError::HasPeers { members, .. }) = rejected else { panic!("{rejected:?}") };
    assert!(members.contains("cannot be read"), "a damaged record is evidence of others, too: {members}");
}
