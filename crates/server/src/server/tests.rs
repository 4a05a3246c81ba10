//! Tests a whole node through the client library, with and without TLS.

use std::{fs, path::Path, time::Duration};

use fanfare_client::{Client, EventBuilder, Options, PublishStream};
use fanfare_model::{AccountId, EventIdHash, KeyHash, PartitionId};
use fanfare_partition::RecordBatchBuilder;
use fanfare_proto::v1::{
    CreateEventTypeRequest, EventType, ReadEventsRequest, StartPosition, StoredEvent, start_position::Start,
};
use fanfare_testkit::CertificateAuthority;
use tempfile::TempDir;
use tokio::time::timeout;

use super::*;
use crate::{config::ByteSize, data_directory::first_key};

const DEADLINE: Duration = Duration::from_secs(60);
const EVENT_BYTES: usize = 400 << 10;
/// In total, these events are three times the size of a stream's window.
const EVENTS: u32 = 30;

fn small(folder: &Path) -> Config {
    let mut config = Config::default();
    config.node.data_dir = folder.join("data");
    config.listen.grpc = ([127, 0, 0, 1], 0).into();
    config.storage.segment_bytes = ByteSize::mib(4);
    config.activity.attempt_retention_bytes = ByteSize::mib(256);
    config.activity.retention_bytes = ByteSize::mib(256);
    config.storage.pool_segments_max = 1;
    config.publish.partitions = 1;
    config
}

async fn start(folder: &Path, certified_by: Option<&CertificateAuthority>) -> Server {
    let mut config = small(folder);
    if let Some(ca) = certified_by {
        let pem = ca.sign("localhost");
        config.listen.tls.certificate = folder.join("tls.crt");
        config.listen.tls.private_key = folder.join("tls.key");
        fs::write(&config.listen.tls.certificate, pem.certificate).unwrap();
        fs::write(&config.listen.tls.private_key, pem.private_key).unwrap();
    }
    Server::start(config, EgressPolicy::default()).await.unwrap()
}

fn data(number: u32) -> Vec<u8> {
    number.to_be_bytes().into_iter().cycle().take(EVENT_BYTES).collect()
}

async fn publish(mut stream: PublishStream, source: &str) {
    for number in 0..EVENTS {
        let event = EventBuilder::new("large").source(source).id(number.to_string()).partition_key(source);
        let event = event.bytes(data(number).into(), "application/octet-stream").build();
        stream.send(vec![event]).await.unwrap();
    }
    while let Some(acknowledgement) = stream.next().await.unwrap() {
        acknowledgement.outcome.unwrap();
    }
}

/// Returns the numbers of the events from `source`, in log order.
fn numbers(stored: &[StoredEvent], source: &str) -> Vec<u32> {
    let events = stored.iter().filter_map(|stored| stored.event.as_ref());
    let of_source = events.filter(|event| event.source == source);
    of_source
        .map(|event| {
            let number = event.id.parse().unwrap();
            let expected = EventBuilder::new("").bytes(data(number).into(), "").build().data;
            assert!(event.data == expected, "event {number} from {source} has the wrong data");
            number
        })
        .collect()
}

#[tokio::test]
async fn streams_larger_than_window_arrive_in_order_with_and_without_tls() {
    let ca = CertificateAuthority::new();
    for certified_by in [None, Some(&ca)] {
        let folder = TempDir::new().unwrap();
        let node = start(folder.path(), certified_by).await;
        let key_file = folder.path().join("key");
        first_key::ensure(&node.catalog, "acme", &key_file).await.unwrap().expect("the first account");
        let key = Some(fs::read_to_string(&key_file).unwrap().trim().to_owned());
        let scheme = if certified_by.is_some() { "https" } else { "http" };
        let addr = format!("{scheme}://localhost:{}", node.grpc.port());
        let ca_pem = certified_by.map(CertificateAuthority::pem);
        let client = Client::connect(Options { addr, ca_pem, key, timeout: DEADLINE }).await.unwrap();
        let event_type = Some(EventType { name: "large".to_owned(), ..EventType::default() });
        let request = CreateEventTypeRequest { event_type, ..CreateEventTypeRequest::default() };
        client.event_types().create_event_type(request).await.unwrap();

        let (one, other) = (client.publish_stream().await.unwrap(), client.publish_stream().await.unwrap());
        tokio::join!(publish(one, "/one"), publish(other, "/other"));
        let request = ReadEventsRequest {
            start: Some(StartPosition { start: Some(Start::Earliest(())) }),
            limit: u64::from(2 * EVENTS),
            ..ReadEventsRequest::default()
        };
        let mut responses = client.read_events(request).await.unwrap();
        let mut stored = Vec::new();
        while let Some(response) = responses.message().await.unwrap() {
            stored.extend(response.events);
        }
        for source in ["/one", "/other"] {
            assert_eq!(numbers(&stored, source), (0..EVENTS).collect::<Vec<_>>(), "{scheme} {source}");
        }
        drop((client, responses));
        node.shutdown().await;
    }
}

#[test]
fn cluster_commits_while_main_runtime_is_blocked() {
    let [serving, calling] =
        [(); 2].map(|()| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let folders = [(); 3].map(|()| TempDir::new().unwrap());
    let ports = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = ports.map(|port| port.local_addr().unwrap());
    let start = async |index: usize| {
        let mut config = small(folders[index].path());
        config.listen.peers = addresses[index];
        config.cluster.address = addresses[index].to_string();
        config.cluster.initial_peers = addresses.map(|address| address.to_string()).into();
        Box::pin(Server::start(config, EgressPolicy::default())).await.unwrap()
    };
    let nodes: [Server; 3] = serving.block_on(async { tokio::join!(start(0), start(1), start(2)) }).into();
    for (number, node) in (0..).zip(&nodes) {
        let append = async || {
            let mut batch = RecordBatchBuilder::new(AccountId::from_bytes([1; 16]), 1);
            batch.push(b"event", EventIdHash(number), KeyHash(0));
            Ok(timeout(DEADLINE, node.metrics.directory.append(PartitionId::events(0), batch.finish()))
                .await??)
        };
        calling.block_on(fanfare_testkit::eventually("a commit", DEADLINE, append)).unwrap();
    }
    let [first, second, third] = nodes.map(Server::shutdown);
    serving.block_on(async { tokio::join!(first, second, third) });
}
