//! Establishes the node's cluster membership before its data is used. This ensures that a node never votes in two
//! clusters, and never votes again after losing its data.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use fanfare_cluster::{Bootstrap, BootstrapState, InitialMembers, PeerTls, TcpTransport};
use fanfare_environment::{Environment, MajorityClock};
use fanfare_log::{DiskFileSystem, FileSystem, Store};
use fanfare_raft::{Host, HostOptions, Member};
use fanfare_tls::{MutualTls, NodeCertificate};
use tokio::{net::TcpListener, task::spawn_blocking};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    config::{Config, PeerTlsMode},
    data_directory::{self, Contents, store},
};

/// The file that lists the initial members. It is written once all of them have joined the cluster.
const MEMBERS_FILE: &str = "initial-members";
const MEMBERS_FILE_VERSION: u32 = 1;

/// The node's store, and the host that connects it to its peers. The host's environment uses the cluster clock.
pub(crate) struct Membership {
    pub(crate) store: Store,
    pub(crate) host: Host,
    /// The initial members. Empty in a single-node deployment.
    pub(crate) initial_members: Vec<Member>,
    /// The peer transport, or `None` in a single-node deployment.
    pub(crate) peers: Option<TcpTransport>,
    /// The certificate that this node presents to its peers, if any.
    pub(crate) certificate: Option<Arc<NodeCertificate>>,
}

impl Membership {
    /// Opens the store as a single node or as a cluster member, depending on the configuration.
    pub(crate) async fn find(
        config: &Config,
        environment: Environment,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> anyhow::Result<Self> {
        match config.cluster.initial_members()? {
            None => Self::single_node(config, environment),
            Some(initial_members) => {
                Self::of_cluster(config, initial_members, environment, tasks, stop).await
            }
        }
    }

    /// Opens a single-node deployment. Fails if the directory belongs to a cluster member.
    fn single_node(config: &Config, environment: Environment) -> anyhow::Result<Self> {
        let store = store::open(config)?;
        check_single_node(&store)?;
        let host = Host::without_peers(store.clone(), environment);
        Ok(Self { store, host, initial_members: Vec::new(), peers: None, certificate: None })
    }

    /// Opens a cluster member. If the cluster is new, waits for the other initial members and bootstraps it with them.
    /// Serves peers until `stop` is cancelled.
    ///
    /// # Errors
    /// If the port is in use, the directory cannot be opened or belongs to another node, or the cluster already exists
    /// without this node.
    async fn of_cluster(
        config: &Config,
        initial_members: InitialMembers,
        environment: Environment,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> anyhow::Result<Self> {
        let clock = Arc::new(MajorityClock::new(environment.clock().clone()));
        let environment = environment.with_clock(clock.clone());
        let address = config.listen.peers;
        let listener =
            TcpListener::bind(address).await.with_context(|| format!("listen.peers = {address}"))?;
        let initial_members = Arc::new(initial_members);
        let is_new = data_directory::contents(&config.node.data_dir)? == Contents::Empty;
        let store = if is_new { None } else { Some(store::open(config)?) };
        let state = store
            .as_ref()
            .map_or(Ok(BootstrapState::Empty), |store| bootstrap_state_of(store, &initial_members))?;
        let transport =
            TcpTransport::for_initial_member(initial_members.clone(), state, clock, tasks.clone());
        let certificate = peer_certificate(config, &environment)?;
        let transport = match &certificate {
            Some(certificate) => {
                tasks.spawn(certificate.clone().keep_current(stop.clone()));
                transport.secured_by(peer_tls(config, certificate.clone())?)
            }
            None => transport,
        };
        tasks.spawn(transport.clone().serve(listener, stop));
        let bootstrap = Bootstrap {
            transport: transport.clone(),
            initial_members: initial_members.clone(),
            environment: environment.clone(),
        };
        let store = match store {
            Some(store) => store,
            None => create_store(config, &bootstrap).await?,
        };
        let own = store.identity();
        if !matches!(state, BootstrapState::Bootstrapped(_)) {
            bootstrap.complete(own).await?;
            let (store, list) = (store.clone(), addresses(&initial_members));
            // Save this before opening any Raft group. From then on, losing this node's data matters to the cluster.
            spawn_blocking(move || store.save_file(MEMBERS_FILE, MEMBERS_FILE_VERSION, list.as_bytes()))
                .await??;
            tracing::info!(node = own.node, "bootstrapped the cluster");
        }
        transport.set_bootstrap_state(BootstrapState::Bootstrapped(own));
        let catch_up_bytes = config.cluster.catch_up_bytes.0.try_into().ok();
        let options = HostOptions { catch_up_bytes, ..HostOptions::default() };
        let host = Host::new(options, store.clone(), Arc::new(transport.clone()), environment);
        transport.deliver_to(host.inbox().clone());
        Ok(Self {
            store,
            host,
            initial_members: initial_members.members(),
            peers: Some(transport),
            certificate,
        })
    }
}

/// Loads the peer certificate. Returns `None` if peer TLS is off.
fn peer_certificate(
    config: &Config,
    environment: &Environment,
) -> anyhow::Result<Option<Arc<NodeCertificate>>> {
    let settings = &config.cluster.tls;
    let has_tls = settings.mode != PeerTlsMode::Off;
    let loaded = has_tls.then(|| NodeCertificate::load(settings.files(), environment.clone()));
    Ok(loaded.transpose()?.map(Arc::new))
}

/// Builds the TLS configuration for peer connections.
fn peer_tls(config: &Config, certificate: Arc<NodeCertificate>) -> anyhow::Result<PeerTls> {
    let settings = &config.cluster.tls;
    let tls = MutualTls::new(certificate, &settings.authorities).context("cluster.tls.authorities")?;
    Ok(PeerTls { tls, is_strict: settings.mode == PeerTlsMode::Strict })
}

/// Returns the stored addresses of the initial members, or `None` if the node has not bootstrapped a cluster.
fn stored_members(store: &Store) -> anyhow::Result<Option<Vec<u8>>> {
    match store.load_file(MEMBERS_FILE) {
        Err(error) if error.is_damage() => bail!("{error}. {}", store::DAMAGE_REMEDY),
        loaded => Ok(loaded?.map(|(_, list)| list)),
    }
}

/// Rejects a cluster member's directory, because it could never elect a leader without its peers.
fn check_single_node(store: &Store) -> anyhow::Result<()> {
    let Some(list) = stored_members(store)? else { return Ok(()) };
    bail!(
        "the data directory belongs to a cluster member. Set cluster.initial_peers and cluster.address to \
             their original values. The initial members are {}",
        String::from_utf8_lossy(&list)
    )
}

fn bootstrap_state_of(store: &Store, initial_members: &InitialMembers) -> anyhow::Result<BootstrapState> {
    let own = store.identity();
    // A replacement node can have any address.
    ensure!(
        initial_members.number() == Some(own.node) || !InitialMembers::is_initial_member(own.node),
        "the data directory belongs to node {}, but {} is not that node's address in cluster.initial_peers. \
             Set cluster.initial_peers and cluster.address to their original values",
        own.node,
        initial_members.address()
    );
    let Some(list) = stored_members(store)? else {
        let is_used = DiskFileSystem.list(&store.dir().join("logs"))?.iter().any(|log| !log.is_empty());
        ensure!(
            !is_used,
            "the data directory belongs to a single-node deployment. Bootstrapping a cluster requires empty \
                 data directories"
        );
        return Ok(BootstrapState::Member(own));
    };
    let (list, configured) = (String::from_utf8_lossy(&list), addresses(initial_members));
    ensure!(
        list == configured,
        "cluster.initial_peers lists {configured}, but the cluster was bootstrapped with {list}. Restore the \
             original list"
    );
    Ok(BootstrapState::Bootstrapped(own))
}

async fn create_store(config: &Config, bootstrap: &Bootstrap) -> anyhow::Result<Store> {
    let cluster_member = bootstrap.resolve_membership().await?;
    let (directory, segment_bytes) = (config.node.data_dir.clone(), config.storage.segment_bytes.0);
    let environment = bootstrap.environment.clone();
    let created = spawn_blocking(move || {
        let fs: Arc<dyn FileSystem> = Arc::new(DiskFileSystem);
        Store::create(&environment, &fs, &directory, segment_bytes, cluster_member)
    });
    created.await??;
    store::open(config)
}

fn addresses(initial_members: &InitialMembers) -> String {
    let addresses = initial_members.members().into_iter().map(|member| member.address);
    addresses.collect::<Vec<_>>().join(", ")
}
