//! Tests of rebuilding a damaged replica of the catalog from the other nodes.

use fanfare_log::{ClusterMember, FileSystem};
use fanfare_raft::{HostOptions, memory::MemoryNetwork};

use super::*;
use crate::MemoryView;

async fn open(
    network: &MemoryNetwork,
    node: u64,
    (files, view): &(MemoryFileSystem, MemoryView),
) -> (Store, Catalog) {
    let (environment, fs) = (Environment::system(), Arc::new(files.clone()) as Arc<dyn FileSystem>);
    let member = ClusterMember { cluster: [1; 16], node };
    Store::create(&environment, &fs, Path::new("/data"), SEGMENT_BYTES, member).unwrap();
    let store = open_store(files);
    let host = Host::new(HostOptions::default(), store.clone(), network.transport(node), environment);
    network.join(node, host.inbox().clone());
    let member = |node| Member { replica: ReplicaId(node), node, address: format!("node-{node}") };
    let options = CatalogOptions { initial_members: (1..=3).map(member).collect(), ..options() };
    let opening = Catalog::open(&host, ViewStorage::Memory(view.clone()), options);
    (store, timeout(DEADLINE, opening).await.expect("the catalog opens in time").unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_log_is_rebuilt_from_the_other_nodes() {
    let network = MemoryNetwork::default();
    let disks = [(); 3].map(|()| (MemoryFileSystem::default(), MemoryView::default()));
    let [first, second, third] =
        [1, 2, 3].map(|node| open(&network, node, &disks[usize::try_from(node).unwrap() - 1]));
    let (_first, _second, (store, catalog)) = tokio::join!(first, second, third);
    let broker = catalog.broker();
    catalog.shutdown().await;
    network.leave(3);
    store.close();

    let (files, _) = &disks[2];
    let segment = files.paths().into_iter().find(|path| path.extension().is_some_and(|ext| ext == "seg"));
    files.flip(&segment.unwrap(), 520, 1);
    let (_store, catalog) = open(&network, 3, &disks[2]).await;
    assert_eq!((catalog.broker(), catalog.view().cluster.brokers.len()), (broker, 3));
    assert!(files.paths().iter().any(|path| path.starts_with("/data/quarantine/catalog")));
}
