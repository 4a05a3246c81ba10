//! Tests dead-lettering when different nodes lead the event and dead-letter partitions, and the leaders keep changing.

use std::{cell::Cell, collections::BTreeSet, time::Instant};

use fanfare_proto::v1::{DeliverySettings, Sink, WebhookSink, sink::Kind};
use fanfare_testkit::{ReceivedRequest, response_with};
use fanfare_tests::client::assert_accounted;

use super::*;

/// Enough for each node to deliver once. Set `FANFARE_POISON_SECONDS` to run longer.
const ROUNDS_MIN: usize = 3;
const EVENTS_PER_ROUND: usize = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_events_are_dead_lettered_once_across_leader_changes() -> anyhow::Result<()> {
    let is_poison = |request: &ReceivedRequest| String::from_utf8_lossy(&request.body).contains("poison");
    let respond = move |request: &_| response_with(if is_poison(request) { 400 } else { 200 }, "");
    let receiver = fanfare_testkit::Receiver::start(respond).await;
    let cluster = Cluster::start(&SETTINGS).await?;
    let clients = clients(&cluster, &cluster.key()?).await?;
    let subscription = subscribe(&clients[0], receiver.url()).await?;
    let nodes: Vec<_> = clients[0].cluster().await?.nodes.iter().map(|node| node.id).collect();

    let seconds = number("FANFARE_POISON_SECONDS", 0)?;
    let (started, mut poison, healthy) = (Instant::now(), BTreeSet::new(), Cell::new(0));
    for round in (0..).take_while(|round| *round < ROUNDS_MIN || started.elapsed().as_secs() < seconds) {
        let client = &clients[round % 3];
        for number in 0..EVENTS_PER_ROUND {
            let id = format!("{}-{round}-{number}", if number % 5 == 0 { "poison" } else { "healthy" });
            publish(client, &id).await?;
            poison.extend((number % 5 == 0).then_some(id));
        }
        for (partition, node) in [("events/0", round), ("dead-letters/0", round + 1)] {
            eventually("the chosen node leads", DEADLINE, async || {
                anyhow::Ok(client.transfer_leadership(partition, nodes[node % 3]).await?)
            })
            .await?;
        }
        eventually("a dead letter for each rejected event", DEADLINE, async || {
            // A rejection counts against an event only after another event has been delivered.
            let healthy = healthy.replace(healthy.get() + 1);
            publish(client, &format!("healthy-{healthy}")).await?;
            let stats = client.stats(&subscription).await?;
            assert_accounted(&stats);
            ensure!(stats.dead_lettered == poison.len() as u64, "{stats:?}");
            Ok(())
        })
        .await?;
    }
    for client in &clients {
        let mut dead_letters =
            Vec::from_iter(client.dead_letters(&subscription).await?.into_iter().map(|event| event.id));
        dead_letters.sort_unstable();
        ensure!(
            dead_letters.iter().eq(&poison),
            "{} dead letters for {} events",
            dead_letters.len(),
            poison.len()
        );
    }
    println!("{} dead letters in {:?}", poison.len(), started.elapsed());
    Ok(())
}

async fn subscribe(client: &Client, destination: String) -> anyhow::Result<String> {
    let pause = Some(Duration::from_millis(200).try_into()?);
    let sink = Sink {
        kind: Some(Kind::Webhook(WebhookSink { destination, ..WebhookSink::default() })),
        delivery: Some(DeliverySettings { retry_initial: pause, retry_max: pause, ..Default::default() }),
        ..Sink::default()
    };
    client.create_type(EVENT_TYPE).await?;
    client.create_subscription(EVENT_TYPE, &client.create_sink(sink).await?).await
}

async fn publish(client: &Client, id: &str) -> anyhow::Result<()> {
    let event = event(EVENT_TYPE, id, id, &serde_json::json!({}));
    eventually("an acknowledgement", DEADLINE, async || anyhow::Ok(client.publish(event.clone()).await?))
        .await
        .map(drop)
}
