//! Tests the client library's routing when partition leadership moves.

use fanfare_proto::v1::PublishRoute;
use tokio::time::{Instant, interval};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_stream_follows_leader_and_preserves_order() -> anyhow::Result<()> {
    let cluster = Cluster::start(&SETTINGS).await?;
    let addresses: Vec<_> = cluster.nodes.iter().filter_map(|node| node.address()).collect();
    let client = Client::connect(&addresses.join(","), &cluster.key()?).await?;
    client.create_type(EVENT_TYPE).await?;
    let numbered = |number: usize| event(EVENT_TYPE, &number.to_string(), "key", &serde_json::json!({}));
    let partition = client.publish(numbered(0)).await?.position.context("a position")?.partition;
    let (mut stream, mut sent) = (client.library().publish_stream().await?, 1);
    let mut was_forwarded = false;
    for node in client.cluster().await?.nodes.iter().take(2) {
        let transfer =
            async || Ok(client.transfer_leadership(&format!("events/{partition}"), node.id).await?);
        eventually("another leader", DEADLINE, transfer).await?;
        let (deadline, mut ticker) = (Instant::now() + DEADLINE, interval(Duration::from_millis(10)));
        loop {
            ensure!(ticker.tick().await < deadline, "the stream did not move to the leader");
            for _ in 0..4 {
                stream.send(vec![numbered(sent)]).await?;
                sent += 1;
            }
            while let Some(acknowledgement) = stream.next().await? {
                acknowledgement.outcome?;
                was_forwarded |= stream.route() == PublishRoute::Forwarded;
            }
            if stream.route() == PublishRoute::Direct {
                break;
            }
        }
    }
    ensure!(was_forwarded, "at least one of the transfers should have caused forwarding");
    let stored =
        client.read_all().await?.into_iter().filter_map(|stored| stored.event?.id.parse::<usize>().ok());
    ensure!(stored.eq(0..sent));
    Ok(())
}
