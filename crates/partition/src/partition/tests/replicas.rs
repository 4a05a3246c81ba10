//! Failover and convergence of three replicas on an in-memory network.

use std::ops::RangeInclusive;

use fanfare_raft::{Host, HostOptions, Member, StateMachine as _, Timing, memory::MemoryNetwork};
use tokio::time::interval;

use super::*;

const BROKERS: RangeInclusive<u64> = 1..=3;
const TIMING: Timing = Timing { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 };

fn initial_members() -> Vec<Member> {
    BROKERS.map(|node| Member { replica: ReplicaId(node), node, address: String::new() }).collect()
}

/// Opens a node's replica and connects it to the network.
async fn open(network: &MemoryNetwork, number: u64, fs: MemoryFileSystem) -> Node {
    let clock = Arc::new(ManualClock::at(1_000_000));
    let store = open_store(&fs, &options());
    let environment = Environment::system().with_clock(clock.clone());
    let host = Host::new(
        HostOptions { timing: TIMING, catch_up_bytes: None },
        store.clone(),
        network.transport(number),
        environment,
    );
    network.join(number, host.inbox().clone());
    let replica =
        PartitionReplica { partition: ID, replica: ReplicaId(number), initial_members: initial_members() };
    let budgets = Budgets::new(MEMORY, 1);
    let partition = Partition::open(replica, &host, options(), &budgets, TaskTracker::new()).await.unwrap();
    Node { fs, store, host, partition, clock }
}

/// Waits for a leader and returns its node's index.
async fn leader(nodes: &[Option<Node>]) -> usize {
    let is_leader = |node: &Option<Node>| {
        node.as_ref().is_some_and(|node| matches!(*node.partition.role().borrow(), Role::Leader { .. }))
    };
    let mut look = interval(Duration::from_millis(5));
    let led = async {
        loop {
            if let Some(leader) = nodes.iter().position(is_leader) {
                return leader;
            }
            look.tick().await;
        }
    };
    timeout(DEADLINE, led).await.expect("a replica leads in time")
}

/// Publishes through the current leader, retrying with the same ids until the batch is committed.
async fn publish(nodes: &[Option<Node>], texts: &[&str]) -> Appended {
    let committed = async {
        loop {
            let leader = nodes[leader(nodes).await].as_ref().expect("the leader is open");
            let Ok(pending) = leader.partition.append(batch(1, texts)) else { continue };
            match pending.committed().await {
                Ok(appended) => return appended,
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
        }
    };
    timeout(DEADLINE, committed).await.expect("commit timed out")
}

async fn assert_contents(nodes: &[Option<Node>], expected: &[&str]) {
    let expected = numbered(0, expected);
    for node in nodes.iter().flatten() {
        let mut positions = node.partition.positions();
        let end = Offset(expected.len() as u64);
        let caught_up = positions.wait_for(|positions| positions.high_watermark == end);
        timeout(DEADLINE, caught_up).await.expect("catch-up timed out").expect("the group runs");
        assert_eq!(node.events(0, None, u64::MAX).await, expected);
    }
    let mut checkpoints =
        nodes.iter().flatten().map(|node| node.open_backing().group.read(|machine| machine.checkpoint()));
    let first = checkpoints.next().expect("a replica is open");
    assert!(checkpoints.all(|checkpoint| checkpoint == first), "replicas differ in their state");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_converge_after_failover_and_rejoin() {
    let network = MemoryNetwork::default();
    let mut nodes = Vec::new();
    for number in BROKERS {
        nodes.push(Some(open(&network, number, MemoryFileSystem::default()).await));
    }
    publish(&nodes, &["a", "b"]).await;
    assert_contents(&nodes, &["a", "b"]).await;

    let lost = leader(&nodes).await;
    let gone = nodes[lost].take().expect("the leader is open");
    network.leave(lost as u64 + 1);
    let fs = gone.stop().await;
    publish(&nodes, &["c"]).await;
    // The new leader deduplicates against batches from before the failover.
    let again = publish(&nodes, &["a", "b"]).await;
    assert_eq!(again.duplicates, [(0, Offset(0)), (1, Offset(1))]);
    assert_contents(&nodes, &["a", "b", "c"]).await;

    nodes[lost] = Some(open(&network, lost as u64 + 1, fs.crashed(|_| Keep::Nothing)).await);
    publish(&nodes, &["d"]).await;
    assert_contents(&nodes, &["a", "b", "c", "d"]).await;
    for node in nodes.into_iter().flatten() {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_to_hung_leader_is_retried_on_the_next_leader() {
    let network = MemoryNetwork::default();
    let mut nodes = Vec::new();
    for number in BROKERS {
        nodes.push(Some(open(&network, number, MemoryFileSystem::default()).await));
    }
    publish(&nodes, &["a"]).await;
    assert_contents(&nodes, &["a"]).await;
    let hanging = leader(&nodes).await;
    let others = [(hanging + 1) % 3, (hanging + 2) % 3];
    for other in others {
        network.cut_one_way(hanging as u64 + 1, other as u64 + 1);
        network.cut_one_way(other as u64 + 1, hanging as u64 + 1);
    }

    // Send one append from each follower, with no further traffic.
    let pending = others.map(|other| {
        let node = nodes[other].as_ref().expect("the replica is open");
        node.partition.append(batch(1, &[&format!("through {other}")])).expect("the append is queued")
    });
    for pending in pending {
        // This is half of the forwarding timeout, so only the leader change can trigger the retry.
        let outcome = timeout(Duration::from_secs(5), pending.committed()).await;
        outcome.expect("the append is sent to the next leader").expect("the replica accepts the append");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_append_is_not_sent_to_the_next_leader() {
    let network = MemoryNetwork::default();
    let mut nodes = Vec::new();
    for number in BROKERS {
        nodes.push(Some(open(&network, number, MemoryFileSystem::default()).await));
    }
    publish(&nodes, &["a"]).await;
    let lost = leader(&nodes).await;
    let gone = nodes[lost].take().expect("the leader is open");
    network.leave(lost as u64 + 1);
    let follower = nodes.iter().flatten().next().expect("two replicas are open");
    drop(follower.partition.append(batch(1, &["given up"])).unwrap());
    publish(&nodes, &["b"]).await;
    assert_contents(&nodes, &["a", "b"]).await;
    gone.stop().await;
    for node in nodes.into_iter().flatten() {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replicas_that_are_damaged_at_startup_are_rebuilt_from_the_third() {
    let network = MemoryNetwork::default();
    let mut nodes = Vec::new();
    for number in BROKERS {
        nodes.push(Some(open(&network, number, MemoryFileSystem::default()).await));
    }
    publish(&nodes, &["a", "b"]).await;
    assert_contents(&nodes, &["a", "b"]).await;
    // The leader stops last and stays intact, so it has every entry of the others.
    let intact = leader(&nodes).await;
    let mut disks = Vec::new();
    for at in [(intact + 1) % 3, (intact + 2) % 3, intact] {
        network.leave(at as u64 + 1);
        disks.push((at, nodes[at].take().expect("the replica is open").stop().await));
    }
    for (at, fs) in disks {
        if at != intact {
            let segment =
                fs.paths().into_iter().find(|path| path.extension().is_some_and(|ext| ext == "seg"));
            fs.flip(&segment.expect("the log has a segment"), 520, 1);
        }
        let node = open(&network, at as u64 + 1, fs).await;
        assert_eq!(node.fs.paths().iter().any(|path| path.starts_with("/data/quarantine")), at != intact);
        nodes[at] = Some(node);
    }
    publish(&nodes, &["c"]).await;
    assert_contents(&nodes, &["a", "b", "c"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_preserves_the_order_of_pipelined_appends() {
    let network = MemoryNetwork::default();
    let mut nodes = Vec::new();
    for number in BROKERS {
        nodes.push(Some(open(&network, number, MemoryFileSystem::default()).await));
    }
    publish(&nodes, &["first"]).await;
    assert_contents(&nodes, &["first"]).await;
    let hanging = leader(&nodes).await;
    let others = [(hanging + 1) % 3, (hanging + 2) % 3];
    for other in others {
        network.cut_one_way(hanging as u64 + 1, other as u64 + 1);
        network.cut_one_way(other as u64 + 1, hanging as u64 + 1);
    }

    // One producer per node keeps appending, without waiting for outcomes, until the others have elected a leader.
    let node = |index: usize| nodes[index].as_ref().expect("the replica is open");
    let leads = |index| matches!(*node(index).partition.role().borrow(), Role::Leader { .. });
    let (mut orders, mut pending) = (<[AppendOrder; 3]>::default(), Vec::new());
    let mut ticks = interval(Duration::from_millis(10));
    for number in (0..2_000).take_while(|_| !others.into_iter().any(leads)) {
        for (producer, order) in orders.iter_mut().enumerate() {
            let batch = batch(1, &[&format!("{producer}-{number}")]);
            pending.extend(node(producer).partition.append_in_order(order, batch));
        }
        ticks.tick().await;
    }
    network.heal();
    for pending in pending {
        drop(timeout(DEADLINE, pending.committed()).await.expect("every append has an outcome"));
    }

    let end = publish(&nodes, &["last"]).await.base;
    let mut positions = node(0).partition.positions();
    let caught_up = positions.wait_for(|positions| positions.high_watermark > end);
    timeout(DEADLINE, caught_up).await.expect("catch-up timed out").expect("the group runs");
    let events = node(0).events(0, None, u64::MAX).await;
    for producer in ["0-", "1-", "2-"] {
        let numbers = events.iter().filter_map(|(_, text)| text.strip_prefix(producer)?.parse().ok());
        let numbers: Vec<usize> = numbers.collect();
        assert!(numbers.iter().copied().eq(0..numbers.len()), "producer {producer} has {numbers:?}");
    }
}
