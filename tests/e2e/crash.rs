//! Tests that acknowledged events keep their positions and are delivered after `kill -9`, with bounded redelivery.

use std::time::Duration;

use anyhow::{Context, ensure};
use fanfare_testkit::eventually;
use fanfare_tests::{
    acknowledged::{Producers, check_delivered, check_order, check_stored},
    client::{Client, assert_accounted},
    node::Node,
    receiver::Receiver,
};

const EVENT_TYPE: &str = "test.crash.happened";
const PRODUCERS: usize = 8;
const KILLS: usize = 3;
const ACKS_BETWEEN_KILLS: usize = 400;
/// The delivery window, which limits the redeliveries after one crash.
const WINDOW: usize = 1024;
const DEADLINE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_loses_no_acknowledged_events() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let settings =
        [("FANFARE_DELIVERY__ALLOW_HTTP", "true"), ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]")];
    let mut node = Node::start(&settings).await?;
    let key = node.key()?;
    let connect =
        async |node: &Node| Client::connect(node.address().context("the node is not running")?, &key).await;
    let client = connect(&node).await?;
    let subscription = client.subscribe(EVENT_TYPE, &receiver.url()).await?;

    let producers = Producers::start(PRODUCERS, EVENT_TYPE, vec![client]);
    for round in 1..=KILLS {
        producers.reach(round * ACKS_BETWEEN_KILLS, DEADLINE).await?;
        node.kill()?;
        node.restart().await?;
        producers.use_clients(vec![connect(&node).await?]);
    }
    let acknowledged = producers.finish().await?;

    let client = connect(&node).await?;
    check_stored(&client, &acknowledged).await?;
    check_delivered(&receiver, &acknowledged, DEADLINE).await?;
    let repeats = check_order(&receiver)?;
    ensure!(repeats <= KILLS * WINDOW, "{repeats} repeats after {KILLS} kills");
    eventually("an empty backlog", DEADLINE, async || {
        let stats = client.stats(&subscription).await?;
        assert_accounted(&stats);
        ensure!(stats.pending == 0, "{} pending", stats.pending);
        ensure!(stats.delivered == stats.matched, "{stats:?}");
        Ok(())
    })
    .await
}
