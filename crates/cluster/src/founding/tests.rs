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
    standings: [BootstrapState; 3],
    clusters_created: u8,
}

impl Model {
    fn responses(&self, own: usize, reached: [bool; 3]) -> Vec<PeerState> {
        let others = (0..3).filter(|other| *other != own);
        others
            .map(|other| PeerState {
                number: other as u64 + 1,
                standing: if reached[other] {
                    Ok(self.standings[other])
                } else {
                    Err("no response".to_owned())
                },
            })
            .collect()
    }

    fn step(&mut self, own: usize, reached: [bool; 3]) {
        let number = own as u64 + 1;
        let step = next(self.standings[own], Some(number), &self.responses(own, reached))
            .expect("all members belong to one cluster");
        match (&step, self.standings[own]) {
            (BootstrapStep::Wait { .. }, _) => {}
            (BootstrapStep::CreateCluster, _) => {
                self.clusters_created += 1;
                self.standings[own] = BootstrapState::Member(identity(self.clusters_created, number));
            }
            (BootstrapStep::Join { cluster }, _) => {
                let joined = Identity { cluster: *cluster, ..identity(0, number) };
                self.standings[own] = BootstrapState::Member(joined);
            }
            (BootstrapStep::Finish, BootstrapState::Member(own_identity)) => {
                self.standings[own] = BootstrapState::Founded(own_identity);
            }
            (BootstrapStep::Finish, BootstrapState::Founded(_)) => {}
            (BootstrapStep::Finish, BootstrapState::Empty) | (BootstrapStep::AwaitReplacement, _) => {
                panic!("{step:?} of a node that is {:?}", self.standings[own]);
            }
        }
    }

    fn is_founded(&self) -> bool {
        self.standings.iter().any(|standing| matches!(standing, BootstrapState::Founded(_)))
    }
}

#[test]
fn initial_members_agree_on_one_cluster_in_every_interleaving() {
    for mut dice in 0..3_u64.pow(7) {
        let mut model = Model { standings: [BootstrapState::Empty; 3], clusters_created: 0 };
        for round in 0..7 {
            let own = usize::try_from(dice % 3).unwrap();
            dice /= 3;
            // Each run includes one lost data directory and one temporarily unreachable node.
            if round == 3 && !model.is_founded() {
                model.standings[own] = BootstrapState::Empty;
            }
            let mut reached = [true; 3];
            reached[own] = round != 1;
            model.step((own + 1) % 3, reached);
        }
        for own in [0, 1, 2, 0, 1, 2, 0, 1, 2] {
            if !matches!(model.standings[own], BootstrapState::Founded(_)) {
                model.step(own, [true; 3]);
            }
        }
        let clusters = model.standings.map(|standing| match standing {
            BootstrapState::Founded(identity) => identity.cluster,
            other => panic!("not bootstrapped: {other:?}"),
        });
        assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{clusters:?}");
    }
}

#[test]
fn empty_node_awaits_replacement_and_foreign_node_is_rejected() {
    let responses = |standings: [BootstrapState; 2]| {
        let response = |(number, standing)| PeerState { number, standing: Ok(standing) };
        (2..).zip(standings).map(response).collect::<Vec<_>>()
    };
    let (two, three) = (BootstrapState::Founded(identity(1, 2)), BootstrapState::Founded(identity(1, 3)));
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
    let founding = |own: &str, list: &[String]| {
        let founders = Arc::new(InitialMembers::new(own, list).unwrap());
        let clock = Arc::new(MajorityClock::new(environment.clock().clone()));
        let transport =
            TcpTransport::for_initial_member(founders.clone(), BootstrapState::Empty, clock, tasks.clone());
        Founding { transport, founders, environment: environment.clone() }
    };
    let (mut nodes, mut transports) = (Vec::new(), Vec::new());
    for (listener, own) in listeners.into_iter().zip(&addresses) {
        let node = founding(own, &addresses);
        transports.push(node.transport.clone());
        tasks.spawn(node.transport.clone().serve(listener, stop.clone()));
        nodes.push(async move {
            let place = node.place().await.unwrap();
            let own = Identity { cluster: place.cluster, node: place.node, incarnation: [7; 16] };
            node.complete(own).await.unwrap();
            node.transport.stand_as(BootstrapState::Founded(own));
            own
        });
    }
    let founded = timeout(DEADLINE, join_all(nodes)).await.expect("bootstrap timed out");
    assert!(founded.iter().all(|own| own.cluster == founded[0].cluster), "{founded:?}");
    let mut numbers: Vec<_> = founded.iter().map(|own| own.node).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3]);

    // The first node has lost its data, and an operator has registered a replacement through the second node. The
    // second and third nodes are themselves replacements for lost initial members.
    for (transport, node) in transports[1..].iter().zip([15, 16]) {
        transport.stand_as(BootstrapState::Founded(Identity { node, ..founded[0] }));
    }
    let asks = founding(&addresses[0], &addresses);
    let broker = Broker {
        id: BrokerId(17),
        incarnation: [0; 16],
        address: addresses[0].clone(),
        registered: Timestamp(0),
    };
    let cluster = ClusterView { brokers: [(broker.id, broker)].into(), ..ClusterView::default() };
    let view = View { cluster: Arc::new(cluster), ..View::default() };
    let views = watch::Sender::new(Arc::new(view));
    let place = asks.place();
    tokio::pin!(place);
    assert!(timeout(4 * ROUND, &mut place).await.is_err(), "no replacement is registered yet");
    tasks.spawn(transports[1].clone().follow_catalog(views.subscribe(), stop.clone()));
    let place = timeout(DEADLINE, place).await.expect("request timed out").unwrap();
    assert_eq!(place, ClusterMember { cluster: founded[0].cluster, node: 17 });
    stop.cancel();
    tasks.close();
    timeout(DEADLINE, tasks.wait()).await.expect("shutdown timed out");
}
