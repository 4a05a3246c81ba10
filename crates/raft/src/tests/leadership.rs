//! Tests of leader leases, quorum loss and leadership transfer.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep_until, timeout};

use super::{
    cluster::{assert_same, leader, leave, three, three_with},
    ledger::add,
    node::{DEADLINE, Files, Node, Settings, eventually, member},
};
use crate::{
    LeadershipError, NoPeers, ProposeError, ReplicaId, Role, Timing, TrafficClass, group::lease::LeaseEnd,
    transport::memory::MemoryNetwork,
};

const FAST: Timing = Timing { heartbeat_ms: 150, election_min_ms: 300, election_max_ms: 600 };

/// Timeouts long enough that a busy machine does not trigger an election.
const SLOW_ELECTIONS: Timing = Timing { heartbeat_ms: 100, election_min_ms: 4000, election_max_ms: 8000 };

fn others(of: u64) -> impl Iterator<Item = u64> {
    (1..=3).filter(move |replica| *replica != of)
}

async fn becomes(node: &Node, what: &str, wanted: impl Fn(&Role) -> bool) -> Role {
    let mut role = node.group.role();
    let reached = timeout(DEADLINE, role.wait_for(|role| wanted(role))).await;
    *reached.unwrap_or_else(|_| panic!("replica {}: {what}", node.replica)).unwrap()
}

/// Proposes to the current leader until one entry is applied.
async fn wait_for_writable_leader(nodes: &[Node]) {
    let applied = async {
        let mut look = tokio::time::interval(Duration::from_millis(10));
        loop {
            look.tick().await;
            for node in nodes {
                let Role::Leader { term } = *node.group.role().borrow() else { continue };
                let Ok(pending) = node.group.propose(term, add(1, b"x")).await else { continue };
                // An isolated leader never completes its proposals, so use a short timeout.
                if let Ok(Ok(_)) = timeout(Duration::from_millis(500), pending.applied()).await {
                    return;
                }
            }
        }
    };
    timeout(DEADLINE, applied).await.expect("a leader accepts writes in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_loses_its_lease_before_another_is_elected() {
    let network = MemoryNetwork::default();
    let nodes = three_with(&network, &Default::default(), FAST).await;
    let (at, term) = leader(&nodes).await;
    nodes[at].apply(term, add(1, b"a")).await;
    let old = &nodes[at];
    let lease = old.group.lease();
    assert!(lease.is_valid());
    for other in others(old.replica) {
        network.cut(old.replica, other);
    }
    let cut = Instant::now();

    // Every message that a quorum acknowledged was sent before the partition.
    sleep_until(cut + Duration::from_millis(FAST.election_max_ms * 8 / 10)).await;
    assert!(!lease.is_valid(), "the lease outlives 80 % of what voters grant");
    let expired = becomes(old, "steps down", |role| !matches!(role, Role::Leader { .. })).await;
    assert_eq!(expired, Role::LeaseExpired { term });
    let rejected = old.group.propose(term, add(1, b"x")).await.err();
    assert_eq!(rejected, Some(ProposeError::NotLeader { leader: None }));
    assert!(lease.rejections() > 0);

    let new: Vec<&Node> = nodes.iter().filter(|node| node.replica != old.replica).collect();
    let (first, second) = (new[0].leading(), new[1].leading());
    tokio::select! { _ = first => (), _ = second => () };
    assert!(!lease.is_valid(), "two leaders may act");
    network.heal();
    becomes(old, "follows", |role| matches!(role, Role::Follower { .. })).await;
    for node in nodes {
        leave(&network, node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_resumes_in_the_same_term_when_its_quorum_returns() {
    let network = MemoryNetwork::default();
    // The followers' election timeout is much longer than the lease.
    let nodes = three(&network).await;
    let (at, term) = leader(&nodes).await;
    let old = &nodes[at];
    old.apply(term, add(1, b"a")).await;
    for other in others(old.replica) {
        network.cut(old.replica, other);
    }
    becomes(old, "its lease expires", |role| *role == Role::LeaseExpired { term }).await;
    network.heal();
    let mut lease = old.group.lease();
    timeout(DEADLINE, lease.valid()).await.expect("a quorum responds again");
    becomes(old, "resumes as leader", |role| *role == Role::Leader { term }).await;
    old.apply(term, add(1, b"b")).await;
    for node in &nodes {
        assert_same(node, old, 0).await;
    }
    for node in nodes {
        leave(&network, node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_receives_nothing_is_replaced_and_writes_continue() {
    let network = MemoryNetwork::default();
    let nodes = three_with(&network, &Default::default(), FAST).await;
    let (at, term) = leader(&nodes).await;
    nodes[at].apply(term, add(1, b"a")).await;
    let cut_off = nodes[at].replica;
    for other in others(cut_off) {
        network.cut_one_way(other, cut_off);
    }
    becomes(&nodes[at], "its lease expires", |role| !matches!(role, Role::Leader { .. })).await;
    wait_for_writable_leader(&nodes).await;
    network.heal();
    becomes(&nodes[at], "has caught up", |role| role.elected_term() != Some(term)).await;
    for node in nodes {
        leave(&network, node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_follower_wakes_only_for_heartbeats() {
    const HEARTBEATS: u64 = 10;
    let network = MemoryNetwork::default();
    let nodes = three(&network).await;
    let (at, _) = leader(&nodes).await;
    let follower = &nodes[(at + 1) % 3];
    becomes(follower, "follows", |role| matches!(role, Role::Follower { .. })).await;
    let heartbeats = || {
        let arrived = network.report(nodes[at].replica, follower.replica).arrived;
        arrived.get(&TrafficClass::Control).copied().unwrap_or(0)
    };
    let wait_for_heartbeats = async |count| {
        let received = heartbeats();
        timeout(DEADLINE, eventually(|| heartbeats() >= received + count))
            .await
            .expect("heartbeats arrive in time");
    };
    wait_for_heartbeats(2).await;
    let wakes = follower.group.engine_wakes(wait_for_heartbeats(HEARTBEATS)).await;
    // An unpaused tick would wake it five times per heartbeat.
    assert!(wakes < 3 * HEARTBEATS, "it woke {wakes} times");
    for node in nodes {
        leave(&network, node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_voter_lease_is_unlimited() {
    let timing = Timing { heartbeat_ms: 10, election_min_ms: 30, election_max_ms: 60 };
    let settings = Settings { replica: 1, timing };
    let node =
        Node::try_open(Files::in_memory(), settings, Arc::new(NoPeers), super::ledger::Ledger::anchored);
    let node = node.await.unwrap();
    node.group.initialize(vec![member(1)]).await.unwrap();
    let term = node.leading().await;
    let (lease, mut role) = (node.group.lease(), node.group.role());
    role.borrow_and_update();
    sleep_until(Instant::now() + Duration::from_millis(5 * timing.election_max_ms)).await;
    assert_eq!(lease.end(), LeaseEnd::Unlimited, "a sole voter needs no acknowledgements or timer");
    assert!(lease.is_valid() && !role.has_changed().unwrap());
    node.apply(term, add(1, b"a")).await;
    assert_eq!(lease.rejections(), 0);
    node.stop().await;
    assert!(!lease.is_valid(), "a stopped replica may not act");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_completes_all_inflight_proposals() {
    let network = MemoryNetwork::default();
    let nodes = three_with(&network, &Default::default(), FAST).await;
    let (at, term) = leader(&nodes).await;
    let old = &nodes[at];
    let mut under_way = Vec::new();
    for number in 0..20_u8 {
        under_way.push(old.propose(term, add(1, &[number])).await);
    }
    let begun = Instant::now();
    let avoided = BTreeSet::new();
    let (handed_over, applied) = tokio::join!(old.group.hand_over(&avoided), async {
        for pending in under_way {
            timeout(DEADLINE, pending.applied())
                .await
                .expect("timed out waiting for the entry to be applied")
                .expect("the proposal was accepted");
        }
    });
    assert!(handed_over, "after {:?}", begun.elapsed());
    let () = applied;
    becomes(old, "follows", |role| matches!(role, Role::Follower { .. })).await;
    let (new, _) = leader(&nodes).await;
    assert_ne!(new, at);
    assert!(!old.group.hand_over(&avoided).await, "it is no longer the leader");
    wait_for_writable_leader(&nodes).await;
    for node in nodes {
        leave(&network, node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfers_only_to_a_ready_successor() {
    let network = MemoryNetwork::default();
    let nodes = three_with(&network, &Default::default(), SLOW_ELECTIONS).await;
    let (at, _) = leader(&nodes).await;
    let old = &nodes[at];
    let mut successors = others(old.replica);
    let (next, silent) = (successors.next().unwrap(), successors.next().unwrap());
    let offer = async |node: &Node, to| node.group.offer_leadership(ReplicaId(to)).await;
    assert_eq!(offer(old, 9).await, Err(LeadershipError::NotVoter));
    assert_eq!(offer(old, old.replica).await, Err(LeadershipError::NotVoter));
    for other in others(silent) {
        network.cut(silent, other);
    }
    // Wait until the last acknowledgement is too old to count.
    sleep_until(Instant::now() + Duration::from_secs(1)).await;
    assert_eq!(offer(old, silent).await, Err(LeadershipError::Silent));

    let follows = Role::Follower { leader: ReplicaId(next) };
    let taken = async {
        let mut look = tokio::time::interval(Duration::from_millis(10));
        // A response may be late on a busy machine.
        while *old.group.role().borrow() != follows {
            if offer(old, next).await.is_err() {
                look.tick().await;
            }
        }
    };
    timeout(DEADLINE, taken).await.expect("the responsive voter takes over in time");
    assert_eq!(offer(old, next).await, Err(LeadershipError::NotLeader));
    for node in nodes {
        leave(&network, node).await;
    }
}
