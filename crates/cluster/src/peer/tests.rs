//! Tests replication over real sockets and access control on the peer port.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use fanfare_catalog::ClusterView;
use fanfare_environment::{Clock, Environment, ManualClock};
use fanfare_log::{MemoryFileSystem, Payload, Store, StoreOptions};
use fanfare_model::{AccountId, BrokerId, EventIdHash, KeyHash, PartitionId, ReplicaId};
use fanfare_partition::{
    Budgets, MemoryLimits, Partition, PartitionOptions, PartitionReplica, RecordBatch, RecordBatchBuilder,
    Role,
};
use fanfare_raft::{GroupId, Host, HostOptions, Member, Message, MessageKind, PeerError, TrafficClass};
use fanfare_testkit::CertificateAuthority;
use fanfare_tls::{CertificateFiles, MutualTls, NodeCertificate};
use futures_util::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    net::{TcpListener, TcpStream},
    time::{interval, timeout},
};

use super::{
    handshake::{ConnectionPurpose, HandshakeError},
    *,
};

/// Generous enough for a heavily loaded machine.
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

fn open_store(files: &MemoryFileSystem) -> Store {
    let store = StoreOptions {
        segment_bytes: 1 << 20,
        pool_segments_max: 1,
        cache_bytes: 8 << 20,
        queue_bytes_max: 8 << 20,
        index_draft_bytes_max: 1 << 20,
        page_cache_bytes: 0,
    };
    let (disk, fatal) = (Arc::new(files.clone()), Box::new(|_: &fanfare_log::Fatal| ()));
    Store::open(&Environment::system(), disk, Path::new("/data"), store, fatal).unwrap()
}

impl Node {
    async fn open(
        number: u64,
        listener: TcpListener,
        initial_members: &[Member],
        files: &MemoryFileSystem,
    ) -> Self {
        let environment = Environment::system();
        let store = open_store(files);
        let transport = transport(1, number);
        let host = Host::new(HostOptions::default(), store, Arc::new(transport.clone()), environment);
        transport.deliver_to(host.inbox().clone());
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        tasks.spawn(transport.serve(listener, stop.clone()));
        let replica = PartitionReplica {
            partition: PARTITION,
            replica: ReplicaId(number),
            initial_members: initial_members.to_vec(),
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
        timeout(DEADLINE, caught_up).await.expect("the replica did not catch up").unwrap();
    }

    async fn stop(self) {
        self.partition.shutdown().await;
        self.stop.cancel();
        self.tasks.close();
        timeout(DEADLINE, self.tasks.wait()).await.expect("shutdown timed out");
        self.host.store().close();
    }
}

/// Publishes to the current leader, retrying with the same id until the event commits.
async fn publish(nodes: &[Option<Node>], id: u128, bytes: usize) {
    let mut poll = interval(Duration::from_millis(5));
    let committed = async {
        loop {
            poll.tick().await;
            let Some(leader) = nodes.iter().flatten().find(|node| node.leads()) else { continue };
            let Ok(pending) = leader.partition.append(batch(id, bytes)) else { continue };
            if pending.committed().await.is_ok() {
                return;
            }
        }
    };
    timeout(DEADLINE, committed).await.expect("commit timed out");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_replicates_over_tcp_and_survives_leader_loss() {
    let mut listeners = Vec::new();
    let mut initial_members = Vec::new();
    for node in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        initial_members.push(Member { replica: ReplicaId(node), node, address });
        listeners.push(listener);
    }
    let files: Vec<_> = initial_members.iter().map(|_| MemoryFileSystem::default()).collect();
    let mut nodes = Vec::new();
    for ((number, listener), files) in (1..).zip(listeners).zip(&files) {
        nodes.push(Some(Node::open(number, listener, &initial_members, files).await));
    }
    // The second event exceeds both the socket buffers and the entry size limit.
    for (id, bytes) in [(1, 10), (2, 3 << 20), (3, 10)] {
        publish(&nodes, id, bytes).await;
    }
    for node in nodes.iter().flatten() {
        node.holds(3).await;
    }

    let leader = nodes
        .iter()
        .position(|node| node.as_ref().is_some_and(Node::leads))
        .expect("the partition has a leader");
    nodes[leader].take().expect("the leader is running").stop().await;
    publish(&nodes, 4, 10).await;
    let listener = TcpListener::bind(&initial_members[leader].address).await.expect("the port is free again");
    let number = initial_members[leader].node;
    nodes[leader] = Some(Node::open(number, listener, &initial_members, &files[leader]).await);
    publish(&nodes, 5, 10).await;
    // Check every node before stopping any. A node without a leader would never receive the final commit index.
    for node in nodes.iter().flatten() {
        node.holds(5).await;
    }
    for node in nodes.into_iter().flatten() {
        node.stop().await;
    }
}

/// Runs a handshake from `from`, addressed to node `to`. Returns the error at each end, or an empty string on success.
async fn run_handshake(from: &TcpTransport, to: u64, at: &TcpTransport) -> (String, String) {
    let (mut near, mut far) = duplex(1 << 10);
    let error_text =
        |result: Result<(), HandshakeError>| result.err().map_or(String::new(), |error| error.to_string());
    let dialed = from.handshake.dial(&mut near, to, TrafficClass::Append);
    let accepted = at.handshake.accept(&mut far);
    let (dialed, accepted) = timeout(DEADLINE, async { tokio::join!(dialed, accepted) }).await.unwrap();
    if let Ok(purpose) = &accepted {
        let peer = from.handshake.own().expect("the node has an identity");
        assert_eq!(*purpose, ConnectionPurpose::Peer { peer, class: TrafficClass::Append });
    }
    (error_text(dialed), error_text(accepted.map(drop)))
}

#[tokio::test]
async fn unexpected_peers_are_rejected_with_the_same_reason_at_both_ends() {
    let own = transport(1, 2);
    own.handshake.roster.write().is_current = true;
    assert_eq!(run_handshake(&transport(1, 1), 2, &own).await, (String::new(), String::new()));
    for (client, to, expected) in [
        (transport(2, 1), 2, "different clusters"),
        (transport(1, 1), 3, "belongs to node 2, not node 3"),
        (transport(1, 2), 2, "two nodes have id 2"),
        (transport(1, 99), 2, "node 99 is not a member"),
    ] {
        let (dialed, accepted) = run_handshake(&client, to, &own).await;
        assert!(dialed.contains(expected) && accepted == dialed, "{dialed:?} {accepted:?}");
    }
}

#[tokio::test]
async fn only_known_nodes_influence_the_cluster_clock() {
    let at = |node, unix_ms| {
        let clock = Arc::new(MajorityClock::new(Arc::new(ManualClock::at(unix_ms))));
        TcpTransport::new(identity(1, node), clock, TaskTracker::new())
    };
    let (own, ahead_ms) = (at(1, 1_000), 1_000_000_000);
    for (nodes, is_ahead) in [([100, 101], false), ([2, 3], true)] {
        for node in nodes {
            assert_eq!(run_handshake(&at(node, ahead_ms), 1, &own).await, (String::new(), String::new()));
        }
        assert_eq!(own.handshake.clock.unix_ms() >= ahead_ms, is_ahead, "nodes {nodes:?}");
    }
}

#[tokio::test]
async fn cluster_id_and_incarnation_are_not_disclosed() {
    let own = transport(1, 2);
    for (client, cluster) in [(transport(1, 1), [1; 16]), (transport(9, 1), [0; 16])] {
        let (mut near, mut far) = duplex(1 << 10);
        let (state, _) =
            tokio::join!(client.handshake.request_state(&mut near, 2), own.handshake.accept(&mut far));
        assert_eq!(
            state.unwrap(),
            BootstrapState::Bootstrapped(Identity { cluster, node: 2, incarnation: [0; 16] })
        );
    }
}

#[tokio::test]
async fn connection_is_closed_once_its_peer_is_known_not_to_be_a_member() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (own, stop) = (transport(1, 1), CancellationToken::new());
    let host = Host::without_peers(open_store(&MemoryFileSystem::default()), Environment::system());
    own.deliver_to(host.inbox().clone());
    let serving = TaskTracker::new().spawn(own.clone().serve(listener, stop.clone()));
    transport(1, 99).handshake.dial(&mut socket, 1, TrafficClass::Forward).await.unwrap();

    own.handshake.roster.write().is_current = true;
    let (from, to, body) = (ReplicaId(99), ReplicaId(1), Payload::new(Vec::new()));
    let message =
        Message { group: GroupId::Catalog, from, to, kind: MessageKind::Request, correlation: 1, body };
    frame::write(&mut socket, &message).await.unwrap();
    let response = timeout(DEADLINE, frame::read(&mut socket)).await.expect("the connection was not closed");
    assert!(!matches!(response, Ok(Some(_))), "the request was processed");
    stop.cancel();
    timeout(DEADLINE, serving).await.expect("shutdown timed out").unwrap();
    host.store().close();
}

#[tokio::test]
async fn idle_connections_do_not_block_peers() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
    let serving = TaskTracker::new().spawn(transport(1, 1).serve(listener, stop.clone()));
    let mut idle = Vec::new();
    for _ in 0..listener::CONNECTIONS_MAX + 1 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    // This request times out sooner than the handshakes of the idle connections.
    transport(1, 2).request_state(1, &address.to_string()).await.unwrap();
    stop.cancel();
    timeout(DEADLINE, serving).await.expect("shutdown timed out").unwrap();
}

#[tokio::test]
async fn other_protocols_get_no_response() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
    let serving = TaskTracker::new().spawn(transport(1, 1).serve(listener, stop.clone()));
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".repeat(4)).await.unwrap();
    let mut response = Vec::new();
    // Closing a socket with unread data can reset the connection.
    let closed =
        timeout(DEADLINE, socket.read_to_end(&mut response)).await.expect("the connection was not closed");
    assert!(closed.is_err() || response.is_empty(), "{response:?}");
    stop.cancel();
    timeout(DEADLINE, serving).await.expect("shutdown timed out").unwrap();
}

#[tokio::test]
async fn unreachable_peer_fails_fast_and_reports_each_attempt() {
    let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let connection = transport(1, 1).connect(2, &address);
    let mut breaks = connection.breaks();
    timeout(DEADLINE, breaks.wait_for(|breaks| *breaks > 1))
        .await
        .expect("the dialer did not retry")
        .unwrap();
    let body = Payload::new(vec![Bytes::from_static(b"vote")]);
    let (from, to) = (ReplicaId(1), ReplicaId(2));
    let message =
        Message { group: GroupId::Catalog, from, to, kind: MessageKind::Request, correlation: 1, body };
    let rejected = connection.send(TrafficClass::Control, message).await;
    assert!(matches!(rejected, Err(PeerError::Unreachable { .. })), "{rejected:?}");
}

#[tokio::test]
async fn peer_is_reached_despite_a_slow_name_server() {
    const NAME: &str = "peer.test:7071";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
    let serving = TaskTracker::new().spawn(transport(1, 2).serve(listener, stop.clone()));
    let (dialer, responded) = (transport(1, 1), CancellationToken::new());
    let response = responded.clone();
    let look_up = move || response.clone().cancelled_owned().map(move |()| Ok(vec![address]));
    dialer.addresses.insert(NAME, fanfare_dial::Resolver::new(look_up));

    tokio::time::pause();
    let error = dialer.request_state(2, NAME).await.unwrap_err();
    assert!(error.to_string().contains("the DNS lookup timed out"), "{error}");
    let mut request = std::pin::pin!(dialer.request_state(2, NAME));
    assert!(
        timeout(Duration::from_secs(6), &mut request).await.is_err(),
        "the request did not wait for the lookup"
    );
    tokio::time::resume();
    responded.cancel();
    request.await.unwrap();
    stop.cancel();
    timeout(DEADLINE, serving).await.expect("shutdown timed out").unwrap();
}

#[tokio::test]
async fn replaced_node_is_no_longer_dialed() {
    let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let transport = transport(1, 1);
    let _held = transport.connect(2, &address);
    assert!(transport.peers().contains_key(&2));
    let cluster = ClusterView { replaced: [BrokerId(2)].into(), ..ClusterView::default() };
    transport.handshake.roster.write().cluster = Arc::new(cluster);
    transport.tasks.close();
    timeout(DEADLINE, transport.tasks.wait()).await.expect("the dialer did not exit");
    assert!(transport.peers().is_empty());
}

/// Creates a transport with a certificate for 127.0.0.1, signed by `ca`.
fn secured(node: u64, ca: &CertificateAuthority, is_strict: bool) -> TcpTransport {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let pem = ca.sign("127.0.0.1");
    fs::write(path("tls.crt"), pem.certificate).unwrap();
    fs::write(path("tls.key"), pem.private_key).unwrap();
    fs::write(path("ca.crt"), ca.pem()).unwrap();
    let files =
        CertificateFiles { section: "tls", certificate: path("tls.crt"), private_key: path("tls.key") };
    let certificate = Arc::new(NodeCertificate::load(files, Environment::system()).unwrap());
    let tls = MutualTls::new(certificate, &path("ca.crt")).unwrap();
    transport(1, node).secured_by(PeerTls { tls, is_strict })
}

#[tokio::test]
async fn peers_authenticate_by_ca_and_can_migrate_to_tls() {
    let (own, foreign) = (CertificateAuthority::new(), CertificateAuthority::new());
    for (dialer, listening, is_connected) in [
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
        let response = timeout(DEADLINE, dialer.request_state(2, &address)).await.expect("request timed out");
        assert_eq!(response.is_ok(), is_connected, "{response:?}");
        stop.cancel();
        timeout(DEADLINE, serving).await.expect("shutdown timed out").unwrap();
    }
}

#[tokio::test]
async fn only_members_get_responses_to_queries() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (server, tasks, stop) = (transport(1, 2), TaskTracker::new(), CancellationToken::new());
    let echo = |request: &[u8]| Some(request.to_vec());
    tasks.spawn(server.clone().serve_queries(QueryTopic::Replicas, echo, stop.clone()));
    tasks.spawn(server.serve(listener, stop.clone()));

    let (member, stranger) = (transport(1, 1), transport(9, 1));
    assert_eq!(member.query(2, &address, QueryTopic::Replicas, b"ping").await, Some(b"ping".to_vec()));
    assert_eq!(member.query(2, &address, QueryTopic::DeliveryFailures, b"ping").await, None);
    assert_eq!(stranger.query(2, &address, QueryTopic::Replicas, b"ping").await, None);
    stop.cancel();
}
