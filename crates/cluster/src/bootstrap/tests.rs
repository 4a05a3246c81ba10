//! Tests bootstrap under every interleaving of three nodes, including restarts and data loss.

use std::time::Duration;

use fanfare_catalog::{Broker, ClusterView, View};
use fanfare_environment::{Environment, MajorityClock};
use fanfare_model::{BrokerId, Timestamp};
use tokio::{net::TcpListener, sync::watch, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    plan::{BootstrapStep, PeerState, next},
    *,
};

const DEADLINE: Duration = Duration::from_secs(60);

fn identity(cluster: u8, node: u64) -> Identity {
    Identity { cluster: [cluster; 16], node, incarnation: [0; 16] }
}

/// The state of each initial member and the number of cluster ids generated so far.
#[derive(Clone)]
struct Model {
    states: [BootstrapState; 3],
    clusters_created: u8,
}

impl Model {
    fn responses(&self, own: usize, reached: [bool; 3]) -> Vec<PeerState> {
        let others = (0..3).filter(|other| *other != own);
        others
            .map(|other| PeerState {
                number: other as u64 + 1,
                state: if reached[other] { Ok(self.states[other]) } else { Err("no response".to_owned()) },
            })
            .collect()
    }

    fn step(&mut self, own: usize, reached: [bool; 3]) {
        let number = own as u64 + 1;
        let step = next(self.states[own], Some(number), &self.responses(own, reached))
            .expect("all members belong to one cluster");
        match (&step, self.states[own]) {
            (BootstrapStep::Wait { .. }, _) => {}
            (BootstrapStep::CreateCluster, _) => {
                self.clusters_created += 1;
                self.states[own] = BootstrapState::Member(identity(self.clusters_created, number));
            }
            (BootstrapStep::Join { cluster }, _) => {
                let joined = Identity { cluster: *cluster, ..identity(0, number) };
                self.states[own] = BootstrapState::Member(joined);
            }
            (BootstrapStep::Finish, BootstrapState::Member(own_identity)) => {
                self.states[own] = BootstrapState::Bootstrapped(own_identity);
            }
            (BootstrapStep::Finish, BootstrapState::Bootstrapped(_)) => {}
            (BootstrapStep::Finish, BootstrapState::Empty) | (BootstrapStep::AwaitReplacement, _) => {
                panic!("{step:?} of a node that is {:?}", self.states[own]);
            }
        }
    }

    fn is_bootstrapped(&self) -> bool {
        self.states.iter().any(|state| matches!(state, BootstrapState::Bootstrapped(_)))
    }
}

#[test]
fn initial_members_agree_on_one_cluster_in_every_interleaving() {
    for mut schedule in 0..3_u64.pow(7) {
        let mut model = Model { states: [BootstrapState::Empty; 3], clusters_created: 0 };
        for round in 0..7 {
            let own = usize::try_from(schedule % 3).unwrap();
            schedule /= 3;
            // Each run includes one lost data directory and one temporarily unreachable node.
            if round == 3 && !model.is_bootstrapped() {
                model.states[own] = BootstrapState::Empty;
            }
            let mut reached = [true; 3];
            reached[own] = round != 1;
            model.step((own + 1) % 3, reached);
        }
        for own in [0, 1, 2, 0, 1, 2, 0, 1, 2] {
            if !matches!(model.states[own], BootstrapState::Bootstrapped(_)) {
                model.step(own, [true; 3]);
            }
        }
        let clusters = model.states.map(|state| match state {
            BootstrapState::Bootstrapped(identity) => identity.cluster,
            other => panic!("not bootstrapped: {other:?}"),
        });
        assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{clusters:?}");
    }
}

#[test]
fn empty_node_awaits_replacement_and_foreign_node_is_rejected() {
    let responses = |states: [BootstrapState; 2]| {
        let response = |(number, state)| PeerState { number, state: Ok(state) };
        (2..).zip(states).map(response).collect::<Vec<_>>()
    };
    let (two, three) =
        (BootstrapState::Bootstrapped(identity(1, 2)), BootstrapState::Bootstrapped(identity(1, 3)));
    let lost = next(BootstrapState::Empty, Some(1), &responses([two, three]));
    assert_eq!(lost, Ok(BootstrapStep::AwaitReplacement), "a node that may have voted must not reuse its id");
    let other = BootstrapState::Member(identity(2, 3));
    for own in [BootstrapState::Empty, BootstrapState::Member(identity(1, 1))] {
        let mixed = next(own, Some(1), &responses([BootstrapState::Member(identity(1, 2)), other]))
            .unwrap_err()
            .to_string();
        assert!(mixed.contains("node 3 belongs to another cluster"), "{mixed}");
    }
}

#[tokio::test]
async fn three_nodes_bootstrap_over_tcp_and_admit_a_replacement() {
    let mut listeners = Vec::new();
    for _ in 0..3 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses: Vec<_> =
        listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    let stop = CancellationToken::new();
    let (tasks, environment) = (TaskTracker::new(), Environment::system());
    let bootstrap = |own: &str, list: &[String]| {
        let initial_members = Arc::new(InitialMembers::new(own, list).unwrap());
        let clock = Arc::new(MajorityClock::new(environment.clock().clone()));
        let transport = TcpTransport::for_initial_member(
            initial_members.clone(),
            BootstrapState::Empty,
            clock,
            tasks.clone(),
        );
        Bootstrap { transport, initial_members, environment: environment.clone() }
    };
    let (mut nodes, mut transports) = (Vec::new(), Vec::new());
    for (listener, own) in listeners.into_iter().zip(&addresses) {
        let node = bootstrap(own, &addresses);
        transports.push(node.transport.clone());
        tasks.spawn(node.transport.clone().serve(listener, stop.clone()));
        nodes.push(async move {
            let cluster_member = node.resolve_membership().await.unwrap();
            let own =
                Identity { cluster: cluster_member.cluster, node: cluster_member.node, incarnation: [7; 16] };
            node.complete(own).await.unwrap();
            node.transport.set_bootstrap_state(BootstrapState::Bootstrapped(own));
            own
        });
    }
    let identities = timeout(DEADLINE, join_all(nodes)).await.expect("bootstrap timed out");
    assert!(identities.iter().all(|own| own.cluster == identities[0].cluster), "{identities:?}");
    let mut numbers: Vec<_> = identities.iter().map(|own| own.node).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3]);

    // The first node has lost its data, and an operator has registered a replacement through the second node. The
    // second and third nodes are themselves replacements for lost initial members.
    for (transport, node) in transports[1..].iter().zip([15, 16]) {
        transport.set_bootstrap_state(BootstrapState::Bootstrapped(Identity { node, ..identities[0] }));
    }
    let replacement_node = bootstrap(&addresses[0], &addresses);
    let broker = Broker {
        id: BrokerId(17),
        incarnation: [0; 16],
        address: addresses[0].clone(),
        registered: Timestamp(0),
    };
    let cluster = ClusterView { brokers: [(broker.id, broker)].into(), ..ClusterView::default() };
    let view = View { cluster: Arc::new(cluster), ..View::default() };
    let views = watch::Sender::new(Arc::new(view));
    let cluster_member = replacement_node.resolve_membership();
    tokio::pin!(cluster_member);
    assert!(timeout(4 * ROUND, &mut cluster_member).await.is_err(), "no replacement is registered yet");
    tasks.spawn(transports[1].clone().follow_catalog(views.subscribe(), || Duration::ZERO, stop.clone()));
    let cluster_member = timeout(DEADLINE, cluster_member).await.expect("request timed out").unwrap();
    assert_eq!(cluster_member, ClusterMember { cluster: identities[0].cluster, node: 17 });
    stop.cancel();
    tasks.close();
    timeout(DEADLINE, tasks.wait()).await.expect("shutdown timed out");
}
