//! Tests that shutdown keeps serving clients while deliveries drain, and that a second signal skips the drain.

use std::time::Duration;

use anyhow::{Context, ensure};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, event},
    node::Node,
};
use tokio::net::TcpListener;
use tonic::transport::Channel;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

const EVENT_TYPE: &str = "test.stop.hung";
const DEADLINE: Duration = Duration::from_secs(30);
/// Longer than the test, so that only the second signal can end the process.
const DRAIN_TIMEOUT: &str = "10m";
const PUBLISHED: usize = 50;

async fn health(channel: &Channel) -> anyhow::Result<ServingStatus> {
    let request = HealthCheckRequest { service: String::new() };
    Ok(HealthClient::new(channel.clone()).check(request).await?.into_inner().status())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_serves_clients_while_draining_until_second_signal() -> anyhow::Result<()> {
    let settings = [
        ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
        ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
        ("FANFARE_DELIVERY__DRAIN_TIMEOUT", DRAIN_TIMEOUT),
    ];
    let mut node = Node::start(&settings).await?;
    let address = node.address().context("the node is not running")?.to_owned();
    let client = Client::connect(&address, &node.key()?).await?;
    let channel = Channel::from_shared(address)?.connect().await?;
    ensure!(health(&channel).await? == ServingStatus::Serving);
    let hanging = TcpListener::bind("127.0.0.1:0").await?;
    client.subscribe(EVENT_TYPE, &format!("http://{}/", hanging.local_addr()?)).await?;
    let publish = async |id: &str| client.publish(event(EVENT_TYPE, id, id, &serde_json::json!({}))).await;
    publish("before").await?;
    let (_request, _) = hanging.accept().await?;

    ensure!(node.admin_get("/readyz").await?.0 == 200);

    node.signal("TERM")?;
    eventually("the health check to report NOT_SERVING", DEADLINE, async || {
        ensure!(health(&channel).await? == ServingStatus::NotServing);
        Ok(())
    })
    .await?;
    ensure!(node.admin_get("/readyz").await? == (503, "the node is stopping\n".to_owned()));
    ensure!(node.admin_get("/livez").await?.0 == 200);
    for number in 0..PUBLISHED {
        publish(&format!("meanwhile-{number}")).await.context("publishing should still work")?;
    }
    client.create_type("test.stop.other").await.context("control requests should still work")?;
    ensure!(client.read_all().await?.len() == PUBLISHED + 1, "reading should still work");

    node.signal("TERM")?;
    ensure!(node.ended().await?.code() == Some(143));
    node.restart().await?;
    let client = Client::connect(node.address().context("the node is not running")?, &node.key()?).await?;
    ensure!(client.read_all().await?.len() == PUBLISHED + 1, "an acknowledged event was lost");
    Ok(())
}
