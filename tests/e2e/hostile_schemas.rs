//! Tests that hostile schemas cannot crash a cluster. `crates/server/tests/sandbox.rs` covers more attacks on one node.

use std::time::Duration;

use anyhow::{Context, ensure};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, event},
    cluster::Cluster,
    node::Node,
    receiver::Receiver,
    schemas::{alternatives, chain, deeply_nested, id_clique},
};
use serde_json::json;

const SETTINGS: [(&str, &str); 2] =
    [("FANFARE_DELIVERY__ALLOW_HTTP", "true"), ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]")];
const DEADLINE: Duration = Duration::from_secs(60);

async fn connect(node: &Node, key: &str) -> anyhow::Result<Client> {
    Client::connect(node.address().context("the node is not running")?, key).await
}

#[tokio::test]
async fn schema_version_too_complex_to_compare_is_rejected() -> anyhow::Result<()> {
    let node = Node::start(&[]).await?;
    let client = connect(&node, &node.key()?).await?;
    let deep = |last| {
        chain(
            3_000,
            |next| json!({ "required": ["a"], "properties": { "a": next } }),
            json!({ "type": last }),
        )
    };
    for (id, old, new, expected) in [
        ("Deep", deep("string"), deep("integer"), "rejects data that"),
        ("Wide", alternatives("x"), alternatives("y"), "rejects data that"),
        ("Other", json!({ "type": "integer" }), json!({ "type": "string" }), "it sets type to"),
    ] {
        client.create_schema(id, &old).await?;
        let rejection = client.add_schema_version(id, &new).await.err().context(id)?;
        ensure!(rejection.message().contains(expected), "{id}: {rejection}");
    }
    Ok(client.add_schema_version("Other", &json!({ "type": "number" })).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_survives_hostile_schemas_and_restarts_with_them() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    for node in &cluster.nodes {
        let rejection = connect(node, &key).await?.create_schema("Clique", &id_clique(12)).await.err();
        ensure!(rejection.is_some_and(|status| status.message().contains("exceeded")));
    }

    let (client, receiver) = (connect(&cluster.nodes[0], &key).await?, Receiver::start().await);
    client.create_type_with_schema("deep", &deeply_nested("additionalProperties")).await?;
    client.subscribe_pinned("deep", 1, &receiver.url()).await?;
    // Delivery validates only events of another version than the pinned one.
    client.add_schema_version("deep", &json!({})).await?;
    receiver.fail_with(503);
    client.publish(event("deep", "1", "a", &json!({ "a": { "b": 1 } }))).await?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    receiver.recover();
    futures_util::future::try_join_all(cluster.nodes.iter_mut().map(Node::restart)).await?;
    eventually("the delivery", DEADLINE, || async { receiver.delivered().pop().context("nothing arrived") })
        .await?;
    for node in &mut cluster.nodes {
        ensure!(!node.has_ended()?);
    }
    Ok(())
}
