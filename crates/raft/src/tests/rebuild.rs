//! Tests of rebuilding damaged replicas from their peers, also when a second fault occurs.

use std::{path::PathBuf, sync::Arc};

use fanfare_environment::Environment;
use fanfare_log::{MemoryFileSystem, RollPolicy, memory::Keep};
use openraft::{RaftLogReader, raft::VoteRequest};
use tokio::time::timeout;

use super::{
    cluster::{assert_same, join, leader, leave, publish, sum, three_on},
    node::{DEADLINE, Files, GROUP, Node, applier, eventually, member},
    recovery::{with_entries, with_entries_in},
};
use crate::{
    Host, NoPeers, PeerError, ReplicaId, Role,
    engine::entry::{LeaderId, LogId, NodeAddress, Vote, log_id_of},
    id::Identity,
    reset_replica,
    storage::{log_storage::LogStorage, vote_floor::VoteFloor},
    transport::{memory::MemoryNetwork, peer::TrafficClass, rpc},
};

/// A byte in a segment's header, and one in its first frame.
const HEADER_BYTE: u64 = 20;
const FRAME_BYTE: u64 = 520;

/// Three replicas that have applied the same entries.
struct Three {
    network: MemoryNetwork,
    /// The leader comes first.
    nodes: Vec<Node>,
    disks: [MemoryFileSystem; 3],
    term: u64,
}

impl Three {
    async fn start() -> Self {
        let (network, disks) = (MemoryNetwork::default(), [(); 3].map(|()| MemoryFileSystem::default()));
        let mut nodes = three_on(&network, &disks).await;
        let (at, term) = leader(&nodes).await;
        nodes.swap(0, at);
        publish(&nodes[0], term, 100).await;
        for node in &nodes {
            assert_same(node, &nodes[0], 0).await;
        }
        Self { network, nodes, disks, term }
    }

    fn disk(&self, replica: u64) -> MemoryFileSystem {
        self.disks[usize::try_from(replica).unwrap() - 1].clone()
    }

    /// Stops the last node, and returns its replica id and its disk.
    async fn stop_last(&mut self) -> (u64, MemoryFileSystem) {
        let node = self.nodes.pop().unwrap();
        let replica = node.replica;
        leave(&self.network, node).await;
        (replica, self.disk(replica))
    }

    async fn restart(&mut self, (replica, disk): (u64, MemoryFileSystem)) {
        self.nodes.push(join(&self.network, Files::over(disk), replica).await);
    }

    /// Waits until every running replica is rebuilt and has the leader's entries.
    async fn assert_rebuilt(&self) {
        let (at, _) = leader(&self.nodes).await;
        for node in &self.nodes {
            timeout(DEADLINE, eventually(|| !node.group.is_rebuilding())).await.expect("the rebuild ends");
            assert_same(node, &self.nodes[at], 0).await;
        }
    }
}

fn segments(fs: &MemoryFileSystem) -> Vec<PathBuf> {
    let is_begun = |path: &PathBuf| fs.content(path).unwrap().iter().any(|byte| *byte != 0);
    let is_segment =
        |path: &PathBuf| path.starts_with("/data/logs") && path.extension().is_some_and(|ext| ext == "seg");
    fs.paths().into_iter().filter(is_segment).filter(is_begun).collect()
}

async fn reset(files: &Files) -> bool {
    let store = files.store();
    let host = Host::without_peers(store.clone(), Environment::system());
    let was_reset = reset_replica(&host, GROUP).await.unwrap();
    store.close();
    was_reset
}

/// Flips a bit in a stopped replica's newest segment, and resets the replica.
async fn damage_and_reset(fs: &MemoryFileSystem, byte: u64) {
    fs.flip(segments(fs).last().unwrap(), byte, 1);
    assert!(reset(&Files::over(fs.clone())).await);
}

/// Requests `voter`'s vote for `candidate` on behalf of `from`, retrying while the voter honours a lease from before
/// its restart. Returns true if the vote is granted.
async fn grants(voter: &Node, from: &Node, candidate: LeaderId, last: LogId) -> bool {
    let identity = Identity { group: GROUP, replica: ReplicaId(from.replica) };
    let address = NodeAddress { node: voter.replica, address: member(voter.replica).address };
    let peer = from.host.peers().peer(identity, ReplicaId(voter.replica), &address);
    let request = VoteRequest::new(Vote { leader_id: candidate, committed: false }, Some(last));
    let mut retries = tokio::time::interval(std::time::Duration::from_millis(50));
    loop {
        match peer.call(TrafficClass::Control, rpc::encode_vote(&request), DEADLINE).await {
            Ok(response) => return rpc::decode_voted(response).unwrap().vote_granted,
            Err(PeerError::Rejected { reason }) if reason.contains("may lack entries") => return false,
            Err(_) => drop(retries.tick().await),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_intact_replica_rebuilds_two_damaged_ones() {
    let mut three = Three::start().await;
    let expected = sum(&three.nodes[0]);
    let stopped = [three.stop_last().await, three.stop_last().await, three.stop_last().await];
    // The former leader is one of the damaged replicas.
    damage_and_reset(&stopped[1].1, HEADER_BYTE).await;
    damage_and_reset(&stopped[2].1, FRAME_BYTE).await;
    for node in stopped {
        three.restart(node).await;
    }
    three.assert_rebuilt().await;
    assert!(three.nodes.iter().all(|node| sum(node) == expected));

    // The rebuilt replicas can elect a leader on their own.
    three.nodes.swap(0, 2);
    three.stop_last().await;
    let (at, term) = leader(&three.nodes).await;
    publish(&three.nodes[at], term, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_replica_keeps_its_vote_and_rejects_candidates_that_lack_its_entries() {
    let mut three = Three::start().await;
    let behind = three.stop_last().await;
    // Only the leader and the replica that will be damaged have these entries.
    publish(&three.nodes[0], three.term, 5).await;
    let (expected, last) =
        (sum(&three.nodes[0]), log_id_of(three.nodes[0].group.log().bounds().last.unwrap()));
    let (damaged, complete) = (three.stop_last().await, three.stop_last().await);
    damage_and_reset(&damaged.1, FRAME_BYTE).await;
    // A second reset, after the replica has run, must not lower the floor.
    let store = Files::over(damaged.1.clone()).store();
    VoteFloor::open(store.clone(), GROUP).unwrap();
    store.close();
    assert!(reset(&Files::over(damaged.1.clone())).await);
    three.restart(damaged).await;
    three.restart(behind).await;

    let [voter, from] = &three.nodes[..] else { unreachable!("two nodes run") };
    let candidate = |term| LeaderId { term, node_id: from.replica };
    let own_last = log_id_of(from.group.log().bounds().last.unwrap());
    assert!(!grants(voter, from, candidate(three.term + 1), own_last).await);
    assert!(!grants(voter, from, candidate(three.term + 1), LogId { index: last.index - 1, ..last }).await);
    assert!(
        !grants(voter, from, LeaderId { term: three.term, node_id: 0 }, last).await,
        "it has already voted"
    );
    assert!(grants(voter, from, candidate(three.term + 1), last).await);

    three.restart(complete).await;
    three.assert_rebuilt().await;
    assert!(three.nodes.iter().all(|node| sum(node) == expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_an_unknown_log_end_is_rebuilt_within_the_same_term() {
    let mut three = Three::start().await;
    let crashed = three.disk(three.nodes[2].replica).crashed(|_| Keep::Nothing);
    let (replica, _) = three.stop_last().await;
    damage_and_reset(&crashed, HEADER_BYTE).await;
    let store = Files::over(crashed.clone()).store();
    let floor = VoteFloor::load(store.clone(), GROUP).unwrap().get().unwrap();
    assert_eq!(floor.index, u64::MAX);
    // Only the leader of the same term lowers the floor, and the result survives a restart.
    let (earlier, lowered) = (LeaderId { term: 0, node_id: 0 }, LogId { index: 1_000, ..floor });
    for (end, expected) in [(LogId { leader_id: earlier, index: 1 }, floor), (lowered, lowered)] {
        VoteFloor::open(store.clone(), GROUP).unwrap().lower_to(end).unwrap();
        assert_eq!(VoteFloor::load(store.clone(), GROUP).unwrap().get(), Some(expected));
    }
    store.close();
    three.restart((replica, crashed)).await;
    three.assert_rebuilt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_during_a_reset_loses_neither_the_vote_nor_the_floor() {
    let mut three = Three::start().await;
    let last = three.nodes[2].group.log().bounds().last.map(log_id_of);
    let vote = three.nodes[2].group.log().vote();
    let (replica, fs) = three.stop_last().await;
    let begin = fs.operations();
    assert!(reset(&Files::over(fs.clone())).await);
    for operations in begin..=fs.operations() {
        for keep in [Keep::Nothing, Keep::All] {
            let scenario = format!("{keep:?} of {operations} operations");
            let fs = fs.after(operations).crashed(|_| keep);
            let store = Files::over(fs.clone()).store();
            let roll = RollPolicy { segment_bytes: 4096, age_ms: u64::MAX };
            let log = store.open_log(&GROUP.to_string(), replica, roll);
            assert!(log.as_ref().err().is_none_or(fanfare_log::OpenError::is_damage), "{scenario}");
            let kept = log.ok().and_then(|log| log.bounds().last).map(log_id_of);
            assert!(VoteFloor::load(store.clone(), GROUP).unwrap().get().max(kept) >= last, "{scenario}");
            assert_eq!(store.log_vote(&GROUP.to_string()), vote, "{scenario}");
            let floor = VoteFloor::load(store.clone(), GROUP).unwrap().get();
            store.close();
            // Repeating an interrupted reset must not replace the exact floor with an estimate.
            if floor.is_some() {
                let files = Files::over(fs);
                assert!(reset(&files).await, "{scenario}");
                let store = files.store();
                assert_eq!(VoteFloor::load(store.clone(), GROUP).unwrap().get(), floor, "{scenario}");
                store.close();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_finds_damage_hands_over_and_keeps_voting() {
    let mut three = Three::start().await;
    // Restart the followers and the leader in turn, so that no log is cached.
    for _ in 0..3 {
        let stopped = three.stop_last().await;
        three.restart(stopped).await;
        three.nodes.rotate_right(1);
    }
    let (at, term) = leader(&three.nodes).await;
    three.nodes.swap(0, at);
    let disk = three.disk(three.nodes[0].replica);
    disk.flip(&segments(&disk)[0], 2_000, 1);
    // One follower is lost, and its replacement makes the leader read its oldest segment.
    three.stop_last().await;
    three.restart((4, MemoryFileSystem::default())).await;
    let [damaged, intact, new] = &three.nodes[..] else { unreachable!("three nodes run") };
    damaged.group.add_learner(member(4)).await.unwrap();
    timeout(DEADLINE, eventually(|| damaged.group.log().damage().is_some())).await.expect("damage is found");
    publish(damaged, term, 1).await;

    let handed_over = async {
        while !matches!(*damaged.group.role().borrow(), Role::Follower { .. }) {
            damaged.group.hand_over_if_damaged().await;
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, handed_over).await.expect("the damaged leader hands over");
    // This commit needs the damaged replica.
    publish(intact, intact.leading().await, 1).await;
    assert_same(new, intact, 0).await;
    assert!(!damaged.group.should_reset().await, "the others have no quorum without it");
}

#[tokio::test]
async fn unreadable_entry_stops_replication_only_if_it_is_not_applied() {
    let fs = MemoryFileSystem::default();
    let (node, _) = with_entries_in(Files::over(fs.clone()), 10).await;
    let files = node.stop().await;
    let store = files.store();
    let log = files.log(&store, 1);
    fs.fail_reads(&segments(&fs)[0], 0..u64::MAX);
    for is_applied in [true, false] {
        let applier = applier(&store, &log);
        applier.progress.lock().applied = log.bounds().last.map(log_id_of).filter(|_| is_applied);
        let mut storage = LogStorage::new(&applier, Environment::system());
        let read = storage.limited_get_log_entries(1, 5).await;
        assert_eq!(read.ok().map(|entries| entries.len()), is_applied.then_some(0));
        assert_eq!(applier.failure.get().is_none(), is_applied);
    }
    store.close();
}

#[tokio::test]
async fn only_replica_is_never_reset() {
    let (node, _) = with_entries(10).await;
    let expected = sum(&node);
    let files = node.stop().await;
    assert!(!reset(&files).await);
    let node = Node::open(files, 1, Arc::new(NoPeers)).await;
    node.leading().await;
    assert_eq!(sum(&node), expected);
}
