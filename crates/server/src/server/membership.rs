//! The node's place in its cluster: settled before anything of the data directory is used, so that no node ever votes in
//! two clusters, or for a second time after its data was lost.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use fanfare_cluster::{FounderStanding, Founders, Founding, PeerTls, TcpTransport};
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

/// Kept in the data directory since all founders were members of its cluster. Holds the list of them.
const FOUNDED: &str = "founders";
const FOUNDED_VERSION: u32 = 1;

/// The store of a node, and the host that connects the node with its peers, whose environment has the time of the cluster.
pub(crate) struct Membership {
    pub(crate) store: Store,
    pub(crate) host: Host,
    /// The cluster's first nodes; empty of a node that is alone.
    pub(crate) founders: Vec<Member>,
    /// The connections to them; none of a node that is alone.
    pub(crate) peers: Option<TcpTransport>,
    /// The certificate that this node shows to its peers, if it has one.
    pub(crate) certificate: Option<Arc<NodeCertificate>>,
}

impl Membership {
    /// The place that the configuration gives to the node.
    ///
    /// # Errors
    /// As [`Self::alone`] and [`Self::of_cluster`].
    pub(crate) async fn find(
        config: &Config,
        environment: Environment,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> anyhow::Result<Self> {
        match config.cluster.founders()? {
            None => Self::alone(config, environment),
            Some(founders) => Self::of_cluster(config, founders, environment, tasks, stop).await,
        }
    }

    /// A node alone, as `fanfare init` founds it.
    ///
    /// # Errors
    /// If the directory cannot be opened, or is that of a member of a cluster.
    fn alone(config: &Config, environment: Environment) -> anyhow::Result<Self> {
        let store = store::open(config)?;
        check_alone(&store)?;
        let host = Host::without_peers(store.clone(), environment);
        Ok(Self { store, host, founders: Vec::new(), peers: None, certificate: None })
    }

    /// One of the first nodes of a cluster, which this founds with the others if they have not done so. Waits for them.
    /// Peers are served until `stop`.
    ///
    /// # Errors
    /// If the port is taken, the directory cannot be opened or belongs elsewhere, or the cluster stands without this node.
    async fn of_cluster(
        config: &Config,
        founders: Founders,
        environment: Environment,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> anyhow::Result<Self> {
        let clock = Arc::new(MajorityClock::new(environment.clock().clone()));
        let environment = environment.with_clock(clock.clone());
        let address = config.listen.peers;
        let listener =
            TcpListener::bind(address).await.with_context(|| format!("listen.peers = {address}"))?;
        let founders = Arc::new(founders);
        let is_new = data_directory::contents(&config.node.data_dir)? == Contents::Empty;
        let store = if is_new { None } else { Some(store::open(config)?) };
        let standing =
            store.as_ref().map_or(Ok(FounderStanding::Empty), |store| standing_of(store, &founders))?;
        let transport = TcpTransport::of_founder(founders.clone(), standing, clock, tasks.clone());
        let certificate = peer_certificate(config, &environment)?;
        let transport = match &certificate {
            Some(certificate) => {
                tasks.spawn(certificate.clone().keep_current(stop.clone()));
                transport.secured_by(peer_tls(config, certificate.clone())?)
            }
            None => transport,
        };
        tasks.spawn(transport.clone().serve(listener, stop));
        let founding = Founding {
            transport: transport.clone(),
            founders: founders.clone(),
            environment: environment.clone(),
        };
        let store = match store {
            Some(store) => store,
            None => make_store(config, &founding).await?,
        };
        let own = store.identity();
        if !matches!(standing, FounderStanding::Founded(_)) {
            founding.complete(own).await?;
            let (store, list) = (store.clone(), addresses(&founders));
            // Before any group is opened: from then on this node's data is missed if it is lost.
            spawn_blocking(move || store.save_file(FOUNDED, FOUNDED_VERSION, list.as_bytes())).await??;
            tracing::info!(node = own.node, "the cluster is founded");
        }
        transport.stand_as(FounderStanding::Founded(own));
        let catch_up_bytes = config.cluster.catch_up_bytes.0.try_into().ok();
        let options = HostOptions { catch_up_bytes, ..HostOptions::default() };
        let host = Host::new(options, store.clone(), Arc::new(transport.clone()), environment);
        transport.deliver_to(host.inbox().clone());
        Ok(Self { store, host, founders: founders.members(), peers: Some(transport), certificate })
    }
}

/// The certificate for other nodes; none if they speak without TLS.
fn peer_certificate(
    config: &Config,
    environment: &Environment,
) -> anyhow::Result<Option<Arc<NodeCertificate>>> {
    let settings = &config.cluster.tls;
    let has_tls = settings.mode != PeerTlsMode::Off;
    let loaded = has_tls.then(|| NodeCertificate::load(settings.files(), environment.clone()));
    Ok(loaded.transpose()?.map(Arc::new))
}

/// TLS between nodes as it is configured.
fn peer_tls(config: &Config, certificate: Arc<NodeCertificate>) -> anyhow::Result<PeerTls> {
    let settings = &config.cluster.tls;
    let tls = MutualTls::new(certificate, &settings.authorities).context("cluster.tls.authorities")?;
    Ok(PeerTls { tls, is_strict: settings.mode == PeerTlsMode::Strict })
}

/// Refuses the directory of a member of a cluster, which has no leader alone.
///
/// # Errors
/// If it is one, or its files cannot be read.
fn check_alone(store: &Store) -> anyhow::Result<()> {
    let Some((_, list)) = store.load_file(FOUNDED)? else { return Ok(()) };
    bail!(
        "the data directory is that of a member of a cluster: give cluster.initial_peers and cluster.address as they were, \
         {}",
        String::from_utf8_lossy(&list)
    )
}

fn standing_of(store: &Store, founders: &Founders) -> anyhow::Result<FounderStanding> {
    let own = store.identity();
    // A node in a lost one's place may have any address.
    ensure!(
        founders.number() == Some(own.node) || !Founders::is_founder(own.node),
        "the data directory is that of node {}, and by cluster.initial_peers {} is not its address: give the list and the \
         address as they were",
        own.node,
        founders.address()
    );
    let Some((_, list)) = store.load_file(FOUNDED)? else {
        let is_used = DiskFileSystem.list(&store.dir().join("logs"))?.iter().any(|log| !log.is_empty());
        ensure!(
            !is_used,
            "the data directory is that of a node alone: a cluster is founded with empty directories only"
        );
        return Ok(FounderStanding::Member(own));
    };
    let (list, configured) = (String::from_utf8_lossy(&list), addresses(founders));
    ensure!(
        list == configured,
        "cluster.initial_peers names {configured}, and the cluster was founded by {list}"
    );
    Ok(FounderStanding::Founded(own))
}

async fn make_store(config: &Config, founding: &Founding) -> anyhow::Result<Store> {
    let place = founding.place().await?;
    let (directory, segment_bytes) = (config.node.data_dir.clone(), config.storage.segment_bytes.0);
    let environment = founding.environment.clone();
    let made = spawn_blocking(move || {
        let fs: Arc<dyn FileSystem> = Arc::new(DiskFileSystem);
        Store::create(&environment, &fs, &directory, segment_bytes, place)
    });
    made.await??;
    store::open(config)
}

fn addresses(founders: &Founders) -> String {
    let addresses = founders.members().into_iter().map(|member| member.address);
    addresses.collect::<Vec<_>>().join(", ")
}
