//! Tests the probes over HTTP, from startup to shutdown.

use fanfare_environment::Environment;
use fanfare_log::{DiskFileSystem, Store, StoreOptions};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::watch,
};

use super::*;
use crate::config::StorageConfig;

/// Sends a request and returns the response status and body.
async fn send(port: &AdminPort, method: &str, target: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(port.address.unwrap()).await.unwrap();
    let request = format!("{method} {target} HTTP/1.1\r\nhost: node\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    // The server closes the connection after one request, so read until EOF.
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

async fn statuses(port: &AdminPort) -> [u16; 3] {
    let mut statuses = [0; 3];
    for (status, path) in statuses.iter_mut().zip(["/startupz", "/livez", "/readyz"]) {
        *status = send(port, "GET", path).await.0;
    }
    statuses
}

fn open_store(folder: &TempDir) -> Store {
    let options = StoreOptions {
        segment_bytes: 1 << 20,
        pool_segments_max: 0,
        ..StorageConfig::default().store_options()
    };
    let stop = Box::new(|fatal: &fanfare_log::Fatal| panic!("{fatal}"));
    Store::open(&Environment::system(), Arc::new(DiskFileSystem), folder.path(), options, stop).unwrap()
}

#[tokio::test]
async fn probes_follow_startup_catch_up_and_shutdown() {
    let folder = TempDir::new().unwrap();
    let port = AdminPort::open(Some(([127, 0, 0, 1], 0).into())).await.unwrap();
    assert_eq!(statuses(&port).await, [503, 200, 503]);
    assert!(send(&port, "GET", "/startupz").await.1.contains("recovering its logs"));

    let (has_caught_up, stopping) = (watch::Sender::new(false), CancellationToken::new());
    port.observe(ProbeSources {
        store: open_store(&folder),
        disk_reserve_bytes: 1,
        caught_up: has_caught_up.subscribe(),
        stopping: stopping.clone(),
    });
    assert_eq!(statuses(&port).await, [503, 200, 503]);
    assert!(send(&port, "GET", "/readyz").await.1.contains("not yet caught up"));

    has_caught_up.send_replace(true);
    assert_eq!(statuses(&port).await, [200, 200, 200]);
    assert_eq!(send(&port, "GET", "/readyz").await.1, "ok\n");
    let checks =
        "[+] recovered: ok\n[+] caught-up: ok\n[+] not-stopping: ok\n[+] disk-space: ok\nreadyz passed\n";
    assert_eq!(send(&port, "GET", "/readyz?verbose").await.1, checks);

    stopping.cancel();
    assert_eq!(statuses(&port).await, [200, 200, 503]);
    assert_eq!(send(&port, "GET", "/readyz").await.1, "the node is stopping\n");
    assert!(
        send(&port, "GET", "/readyz?verbose=1").await.1.contains("[-] not-stopping: the node is stopping\n")
    );
}

#[tokio::test]
async fn node_with_full_disk_is_live_but_not_ready() {
    let folder = TempDir::new().unwrap();
    let port = AdminPort::open(Some(([127, 0, 0, 1], 0).into())).await.unwrap();
    port.observe(ProbeSources {
        store: open_store(&folder),
        disk_reserve_bytes: u64::MAX,
        caught_up: watch::Sender::new(true).subscribe(),
        stopping: CancellationToken::new(),
    });
    assert_eq!(statuses(&port).await, [200, 200, 503]);
    assert!(send(&port, "GET", "/readyz").await.1.contains("bytes free"));
}

#[tokio::test]
async fn unknown_paths_and_methods_are_rejected() {
    let port = AdminPort::open(Some(([127, 0, 0, 1], 0).into())).await.unwrap();
    assert_eq!(send(&port, "GET", "/").await, (404, PATHS.to_owned()));
    assert_eq!(send(&port, "POST", "/livez").await.0, 405);
    assert_eq!(send(&port, "HEAD", "/livez").await, (200, String::new()));
    let taken = AdminPort::open(port.address).await.err().unwrap().to_string();
    assert!(taken.contains("listen.admin") && taken.contains("FANFARE_LISTEN__ADMIN"), "{taken}");
    assert!(AdminPort::open(None).await.unwrap().address.is_none());
}

#[tokio::test]
async fn idle_connections_do_not_delay_probes() {
    let port = AdminPort::open(Some(([127, 0, 0, 1], 0).into())).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        idle.push(TcpStream::connect(port.address.unwrap()).await.unwrap());
    }
    let probe = tokio::time::timeout(CONNECTION_TIMEOUT / 2, send(&port, "GET", "/livez"));
    assert_eq!(probe.await.expect("the probe waited for an idle connection to time out").0, 200);
}
