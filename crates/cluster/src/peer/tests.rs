//! Three replicas of a partition over real sockets, and who is refused at the port.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use fanfare_catalog::ClusterView;
use fanfare_environment::Environment;
use fanfare_log::{MemoryFileSystem, Payload, Store, StoreOptions};
use fanfare_model::{AccountId, BrokerId, EventIdHash, KeyHash, PartitionId, ReplicaId};
use fanfare_partition::{
    Budgets, MemoryLimits, Partition, PartitionOptions, PartitionReplica, RecordBatch, RecordBatchBuilder,
    Role,
};
use fanfare_raft::{GroupId, Host, HostOptions, Member, Message, MessageKind, PeerError, TrafficClass};
use fanfare_testkit::Authority;
use fanfare_tls::{CertificateFiles, MutualTls, NodeCertificate};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    net::{TcpListener, TcpStream},
    time::{interval, timeout},
};

use super::{
    handshake::{ConnectionPurpose, HandshakeError},
    *,
};

/// Longer than anything here takes on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);
const PARTITION: PartitionId = PartitionId { stream: fanfare_model::Stream::Events, index: 3 };

struct Node {
    host: Host,
    partition: Partition,
    tasks: TaskTracker,
    stop: CancellationToken,
}

fn identity(cluster: u8, node: u64) -> Identity {
    Identity { cluster: [cluster; 16], node, incarnation: [u8::try_from(node).unwrap(); 16] }
}

fn transport(cluster: u8, node: u64) -> TcpTransport {
    let clock = Arc::new(MajorityClock::new(Environment::system().clock().clone()));
    TcpTransport::new(identity(cluster, node), clock, TaskTracker::new())
}

fn options() -> PartitionOptions {
    PartitionOptions {
        retention_ms: 3_600_000,
        retention_bytes: 1 << 30,
        segment_bytes: 1 << 20,
        entry_bytes_max: 1 << 20,
        dedup_window_ms: 600_000,
        checkpoint_interval_ms: 1000,
        quota: None,
        labels: None,
    }
}

fn batch(id: u128, bytes: usize) -> RecordBatch {
    let mut batch = RecordBatchBuilder::new(AccountId::from_bytes([1; 16]), 1);
    batch.push(&vec![7; bytes], EventIdHash(id), KeyHash(7));
    batch.finish()
}

impl Node {
    async fn open(number: u64, listener: TcpListener, founders: &[Member], files: &MemoryFileSystem) -> Self {
        let environment = Environment::system();
        let store = StoreOptions {
            segment_bytes: 1 << 20,
            pool_segments_max: 1,
            cache_bytes: 8 << 20,
            queue_bytes_max: 8 << 20,
            index_draft_bytes_max: 1 << 20,
            page_cache_bytes: 0,
        };
        let (disk, fatal) = (Arc::new(files.clone()), Box::new(|_: &fanfare_log::Fatal| ()));
        let store = Store::open(&environment, disk, Path::new("/data"), store, fatal).unwrap();
        let transport = transport(1, number);
        let host = Host::new(HostOptions::default(), store, Arc::new(transport.clone()), environment);
        transport.deliver_to(host.inbox().clone());
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        tasks.spawn(transport.serve(listener, stop.clone()));
        let replica = PartitionReplica {
            partition: PARTITION,
            replica: ReplicaId(number),
            founders: founders.to_vec(),
        };
        let memory = MemoryLimits {
            dedup_bytes_max: 1 << 20,
            queue_bytes_max: 8 << 20,
            read_cache_bytes_max: 1 << 20,
        };
        let budgets = Budgets::new(memory, 1);
        let partition = Partition::open(replica, &host, options(), &budgets, tasks.clone()).await.unwrap();
        Self { host, partition, tasks, stop }
    }

    fn leads(&self) -> bool {
        matches!(*self.partition.role().borrow(), Role::Leader { .. })
    }

    async fn holds(&self, events: u64) {
        let mut positions = self.partition.positions();
        let caught_up = positions.wait_for(|positions| positions.high_watermark.0 == events);
        timeout(DEADLINE, caught_up).await.expect("it catches up in time").unwrap();
    }

    async fn stop(self) {
        self.partition.shutdown().await;
        self.stop.cancel();
        self.tasks.close();
        timeout(DEADLINE, self.tasks.wait()).await.expect("its tasks end in time");
        self.host.store().close();
    }
}

/// Publishes through whichever node leads, with the same id until the event is committed.
async fn publish(nodes: &[Option<Node>], id: u128, bytes: usize) {
    let mut look = interval(Duration::from_millis(5));
    let committed = async {
        loop {
            look.tick().await;
            let Some(leader) = nodes.iter().flatten().find(|node| node.leads()) else { continue };
            let Ok(pending) = leader.partition.append(batch(id, bytes)) else { continue };
            if pending.committed().await.is_ok() {
                return;
            }
        }
    };
    timeout(DEADLINE, committed).await.expect("committed in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_is_replicated_over_sockets_and_outlives_its_leader() {
    let mut listeners = Vec::new();
    let mut founders = Vec::new();
    for node in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        founders.push(Member { replica: ReplicaId(node), node, address });
        listeners.push(listener);
    }
    let files: Vec<_> = founders.iter().map(|_| MemoryFileSystem::default()).collect();
    let mut nodes = Vec::new();
    for ((number, listener), files) in (1..).zip(listeners).zip(&files) {
        nodes.push(Some(Node::open(number, listener, &founders, files).await));
    }
    // The second is larger than the buffers of sockets, and than what one entry collects.
    for (id, bytes) in [(1, 10), (2, 3 << 20), (3, 10)] {
        publish(&nodes, id, bytes).await;
    }
    for node in nodes.iter().flatten() {
        node.holds(3).await;
    }

    let leader = nodes.iter().position(|node| node.as_ref().is_some_and(Node::leads)).expect("one leads");
    nodes[leader].take().expect("it is open").stop().await;
    publish(&nodes, 4, 10).await;
    let listener = TcpListener::bind(&founders[leader].address).await.expect("its port is free again");
    let number = founders[leader].node;
    nodes[leader] = Some(Node::open(number, listener, &founders, &files[leader]).await);
    publish(&nodes, 5, 10).await;
    // All before the first stops: who is left alone hears of no commit.
    for node in nodes.iter().flatten() {
        node.holds(5).await;
    }
    for node in nodes.into_iter().flatten() {
        node.stop().await;
    }
}

/// What both ends say of a connection from `from` that is meant for node `to`.
async fn shake_hands(from: &TcpTransport, to: u64, at: &TcpTransport) -> (String, String) {
    let (mut near, mut far) = duplex(1 << 10);
    let told =
        |result: Result<(), HandshakeError>| result.err().map_or(String::new(), |error| error.to_string());
    let dialled = from.handshake.dial(&mut near, to, TrafficClass::Append);
    let accepted = at.handshake.accept(&mut far);
    let (dialled, accepted) = timeout(DEADLINE, async { tokio::join!(dialled, accepted) }).await.unwrap();
    if let Ok(peer) = &accepted {
        let node = from.handshake.own().expect("it has an identity").node;
        assert_eq!(*peer, ConnectionPurpose::Peer { node, class: TrafficClass::Append });
    }
    (told(dialled), told(accepted.map(drop)))
}

#[tokio::test]
async fn strangers_are_refused_with_the_same_reason_at_both_ends() {
    let own = transport(1, 2);
    assert_eq!(shake_hands(&transport(1, 1), 2, &own).await, (String::new(), String::new()));
    for (stranger, to, expected) in [
        (transport(2, 1), 2, "different clusters"),
        (transport(1, 1), 3, "that of node 2, not of node 3"),
        (transport(1, 2), 2, "two nodes 2"),
    ] {
        let (dialled, accepted) = shake_hands(&stranger, to, &own).await;
        assert!(dialled.contains(expected) && accepted == dialled, "{dialled:?} {accepted:?}");
    }
}

#[tokio::test]
async fn other_protocols_get_no_answer() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
    let serving = TaskTracker::new().spawn(transport(1, 1).serve(listener, stop.clone()));
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".repeat(4)).await.unwrap();
    let mut answer = Vec::new();
    // Closed with bytes unread, the connection may end in a reset.
    let closed = timeout(DEADLINE, socket.read_to_end(&mut answer)).await.expect("it is closed in time");
    assert!(closed.is_err() || answer.is_empty(), "{answer:?}");
    stop.cancel();
    timeout(DEADLINE, serving).await.expect("it stops in time").unwrap();
}

#[tokio::test]
async fn a_peer_that_is_not_there_is_told_at_once_and_again_after_each_try() {
    let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let connection = transport(1, 1).connect(2, &address);
    let mut breaks = connection.breaks();
    timeout(DEADLINE, breaks.wait_for(|breaks| *breaks > 1)).await.expect("it tries again").unwrap();
    let body = Payload::new(vec![Bytes::from_static(b"vote")]);
    let (from, to) = (ReplicaId(1), ReplicaId(2));
    let message =
        Message { group: GroupId::Catalog, from, to, kind: MessageKind::Request, correlation: 1, body };
    let refused = connection.send(TrafficClass::Control, message).await;
    assert!(matches!(refused, Err(PeerError::Unreachable { .. })), "{refused:?}");
}

#[tokio::test]
async fn a_node_that_was_replaced_is_dialled_no_more() {
    let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let transport = transport(1, 1);
    let _held = transport.connect(2, &address);
    assert!(transport.peers().contains_key(&2));
    let cluster = ClusterView { replaced: [BrokerId(2)].into(), ..ClusterView::default() };
    *transport.handshake.roster.write() = Roster::of(&cluster);
    transport.tasks.close();
    timeout(DEADLINE, transport.tasks.wait()).await.expect("the dialler ends");
    assert!(transport.peers().is_empty());
}

/// A transport with a certificate of `authority` for the address that all nodes of a test have.
fn secured(node: u64, authority: &Authority, is_strict: bool) -> TcpTransport {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let pem = authority.sign("127.0.0.1");
    fs::write(path("tls.crt"), pem.certificate).unwrap();
    fs::write(path("tls.key"), pem.private_key).unwrap();
    fs::write(path("ca.crt"), authority.pem()).unwrap();
    let files =
        CertificateFiles { section: "tls", certificate: path("tls.crt"), private_key: path("tls.key") };
    let certificate = Arc::new(NodeCertificate::load(files, Environment::system()).unwrap());
    let tls = MutualTls::new(certificate, &path("ca.crt")).unwrap();
    transport(1, node).secured_by(PeerTls { tls, is_strict })
}

#[tokio::test]
async fn nodes_know_each_other_by_their_authority_and_a_cluster_can_change_over() {
    let (own, foreign) = (Authority::new(), Authority::new());
    for (dialler, listening, is_connected) in [
        (secured(1, &own, true), secured(2, &own, true), true),
        (secured(1, &own, false), secured(2, &own, true), true),
        (secured(1, &own, true), secured(2, &own, false), true),
        (secured(1, &own, false), transport(1, 2), true),
        (transport(1, 1), secured(2, &own, false), true),
        (transport(1, 1), secured(2, &own, true), false),
        (secured(1, &own, true), transport(1, 2), false),
        (secured(1, &foreign, true), secured(2, &own, true), false),
        (secured(1, &foreign, true), secured(2, &own, false), false),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, stop) = (listener.local_addr().unwrap().to_string(), CancellationToken::new());
        let serving = TaskTracker::new().spawn(listening.serve(listener, stop.clone()));
        let answer = timeout(DEADLINE, dialler.inquire(2, &address)).await.expect("answered in time");
        assert_eq!(answer.is_ok(), is_connected, "{answer:?}");
        stop.cancel();
        timeout(DEADLINE, serving).await.expect("it stops in time").unwrap();
    }
}
