//! Attacks the schema sandbox of the real binary, with real worker processes and limits.
#![cfg(target_os = "linux")]

use std::{fs, process::Command, time::Duration};

use anyhow::{Context, ensure};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, event},
    node::Node,
    receiver::Receiver,
    schemas::{alternatives, chain, deeply_nested, exponential, id_clique},
};
use serde_json::{Value, json};
use tonic::{Code, Status};

const SETTINGS: [(&str, &str); 6] = [
    ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
    ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
    ("FANFARE_PUBLISH__PARTITIONS", "2"),
    ("FANFARE_STORAGE__SEGMENT_BYTES", "16MiB"),
    ("FANFARE_STORAGE__RETENTION_BYTES", "256MiB"),
    ("FANFARE_STORAGE__POOL_SEGMENTS_MAX", "1"),
];
const DEADLINE: Duration = Duration::from_secs(120);
const NODE_MEMORY_BYTES_MAX: u64 = 256 << 20;

async fn start() -> anyhow::Result<(Node, Client)> {
    let node = Node::start(&SETTINGS).await?;
    let client = connect(&node, &node.key()?).await?;
    Ok((node, client))
}

async fn connect(node: &Node, key: &str) -> anyhow::Result<Client> {
    Client::connect(node.address().context("the node is not running")?, key).await
}

/// Publishes one event per value, and returns their results.
async fn publish(
    client: &Client,
    event_type: &str,
    data: &[Value],
) -> anyhow::Result<Vec<Result<(), Status>>> {
    let events = data.iter().map(|data| event(event_type, &uuid::Uuid::now_v7().to_string(), "key", data));
    Ok(client.publish_batch(events.collect()).await?.into_iter().map(|result| result.map(drop)).collect())
}

/// Like [`publish`], but resends from the first temporary rejection, as a producer would.
async fn publish_with_retries(
    client: &Client,
    event_type: &str,
    data: &[Value],
) -> anyhow::Result<Vec<Result<(), Status>>> {
    let mut results = Vec::new();
    while results.len() < data.len() {
        let next = eventually("a final result", DEADLINE, || async {
            let results = publish(client, event_type, &data[results.len()..]).await?;
            let finished: Vec<_> = results.into_iter().take_while(|result| !is_busy(result)).collect();
            ensure!(!finished.is_empty(), "the sandbox is busy");
            Ok(finished)
        });
        let next = next.await?;
        results.extend(next);
    }
    Ok(results)
}

fn is_busy(result: &Result<(), Status>) -> bool {
    result.as_ref().is_err_and(|status| status.code() == Code::ResourceExhausted)
}

fn exceeded(result: &Result<(), Status>, limit: &str) -> bool {
    let expected = format!("exceeded the {limit}");
    result
        .as_ref()
        .is_err_and(|status| status.code() == Code::InvalidArgument && status.message().contains(&expected))
}

/// Returns the process IDs of the node's children.
fn workers(node: &Node) -> anyhow::Result<Vec<String>> {
    let parent = format!("PPid:\t{}\n", node.pid()?);
    let processes =
        fs::read_dir("/proc")?.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(processes.filter(|pid| status(pid).contains(&parent)).collect())
}

fn status(pid: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

async fn check_healthy(node: &Node, client: &Client) -> anyhow::Result<()> {
    client.create_type_with_schema("healthy", &exponential(2)).await?;
    ensure!(publish(client, "healthy", &[json!("text")]).await?[0].is_ok());
    ensure!(node.memory_bytes_max()? < NODE_MEMORY_BYTES_MAX, "{} bytes", node.memory_bytes_max()?);
    Ok(())
}

#[tokio::test]
async fn schemas_that_are_too_costly_to_compile_are_rejected() -> anyhow::Result<()> {
    let (node, client) = start().await?;
    let patterns = (0..6_000).map(|number| json!({ "pattern": format!(r"\p{{L}}{{18}}{number}") }));
    for (id, document) in [
        ("Clique", id_clique(12)),
        (
            "LongPointer",
            json!({ "properties": { "n".repeat(120_000): { "allOf": vec![json!({}); 40_000] } } }),
        ),
        ("ManyPatterns", json!({ "allOf": Vec::from_iter(patterns) })),
        ("PatternEscapes", json!({ "pattern": r"\cA".repeat(60_000) })),
    ] {
        let result = client.create_schema(id, &document).await;
        ensure!(exceeded(&result, ""), "{id}: {result:?}");
    }
    check_healthy(&node, &client).await
}

/// Whether these exceed a limit depends on the build profile and the CPU. Either result is correct.
#[tokio::test]
async fn costly_schemas_and_data_get_a_response() -> anyhow::Result<()> {
    let (node, client) = start().await?;
    let metaschema = json!({ "$ref": "https://json-schema.org/draft/2020-12/schema" });
    let nest = |bits: usize| {
        (0..14).fold(
            json!([]),
            |inner, bit| if bits >> bit & 1 == 1 { json!([inner, []]) } else { json!([inner]) },
        )
    };
    let groups: String = (0..40_000).map(|number| format!("(?<g{number}>)")).collect();
    let objects = |count| Vec::from_iter((0..count).map(|number| json!({ "a": number })));
    for (name, document, data) in [
        ("additional", deeply_nested("additionalProperties"), json!({ "a": {} })),
        ("unevaluated", deeply_nested("unevaluatedProperties"), json!({ "a": {} })),
        ("cycle", json!({ "$ref": "#" }), json!(1)),
        ("enum", json!({ "enum": objects(10_000) }), json!({ "a": objects(30_000) })),
        ("unique", json!({ "uniqueItems": true }), (0..8_000).map(nest).collect()),
        ("regex", json!({ "x-assert-format": true, "format": "regex" }), json!(groups)),
        ("metaschema", json!({ "allOf": vec![metaschema; 300] }), json!({ "allOf": objects(30_000) })),
    ] {
        let result = match client.create_type_with_schema(name, &document).await {
            Ok(()) => publish(&client, name, &[data]).await?.remove(0),
            rejected => rejected,
        };
        ensure!(
            result.as_ref().err().is_none_or(|status| status.code() == Code::InvalidArgument),
            "{name}: {result:?}"
        );
    }
    check_healthy(&node, &client).await
}

#[tokio::test]
async fn stack_and_heap_are_limited() -> anyhow::Result<()> {
    let (node, client) = start().await?;
    // Each level of the data passes through the whole chain.
    let recursive = json!({ "items": { "$ref": "#" } });
    client
        .create_type_with_schema("stack", &chain(1_000, |next| json!({ "not": { "not": next } }), recursive))
        .await?;
    let nested = (0..60).fold(json!(1), |inner, _| json!([inner]));
    // Each violation includes its own copy of the pointer.
    let names = Vec::from_iter((0..5_000).map(|number| format!("m{number}")));
    client
        .create_type_with_schema(
            "heap",
            &json!({ "additionalProperties": { "items": { "required": names } } }),
        )
        .await?;
    let long_name = json!({ "n".repeat(400_000): vec![json!({}); 2] });
    for (name, data) in [("stack", nested), ("heap", long_name)] {
        let results = publish(&client, name, &[data]).await?;
        ensure!(exceeded(&results[0], "memory or recursion limit"), "{name}: {results:?}");
    }
    check_healthy(&node, &client).await
}

#[tokio::test]
async fn comparison_that_exceeds_a_limit_is_undecided() -> anyhow::Result<()> {
    let (node, client) = start().await?;
    client.create_schema("Wide", &alternatives("x")).await?;
    let rejection =
        client.add_schema_version("Wide", &alternatives("y")).await.err().context("it was accepted")?;
    ensure!(rejection.message().contains("cannot determine"), "{rejection}");
    check_healthy(&node, &client).await
}

#[tokio::test]
async fn only_the_culprit_of_a_batch_is_rejected_until_its_schema_is_throttled() -> anyhow::Result<()> {
    let (node, client) = start().await?;
    client.create_type_with_schema("costly", &exponential(40)).await?;
    let results = publish_with_retries(&client, "costly", &[json!("a"), json!(1), json!("b")]).await?;
    ensure!(
        results[0].is_ok() && exceeded(&results[1], "CPU time limit") && results[2].is_ok(),
        "{results:?}"
    );

    // One crash is forgiven every ten seconds, so repeat a crash that takes much less time than that.
    let names = Vec::from_iter((0..5_000).map(|number| format!("m{number}")));
    client.create_type_with_schema("heap", &json!({ "additionalProperties": { "required": names } })).await?;
    eventually("throttling", DEADLINE, || async {
        let result = publish(&client, "heap", &[json!({ "n".repeat(400_000): {} })]).await?.remove(0);
        ensure!(is_busy(&result) && format!("{result:?}").contains("throttled"), "{result:?}");
        Ok(())
    })
    .await?;
    check_healthy(&node, &client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_batches_delay_neither_another_account_nor_shutdown() -> anyhow::Result<()> {
    let (mut node, client) = start().await?;
    let other = connect(&node, &node.create_account("other")?).await?;
    // Each event stays within the limit, but a batch takes longer than a request may wait.
    client.create_type_with_schema("slow", &exponential(12)).await?;
    let batch = vec![json!(1); 3_000];
    let attack = futures_util::future::try_join_all((0..8).map(|_| publish(&client, "slow", &batch)));
    let bystander = async {
        eventually("a busy worker", DEADLINE, || async {
            ensure!(workers(&node)?.iter().any(|pid| status(pid).contains("State:\tR")));
            Ok(())
        })
        .await?;
        check_healthy(&node, &other).await?;
        ensure!(node.admin_get("/livez").await?.0 == 200);
        Ok(())
    };
    let (batches, ()) = tokio::try_join!(attack, bystander)?;
    ensure!(batches.iter().all(|results| results.iter().any(is_busy)));
    let workers = workers(&node)?;
    ensure!(node.stop().await? == Some(0));
    eventually("the workers to exit", DEADLINE, || async {
        ensure!(
            workers
                .iter()
                .map(|pid| status(pid))
                .all(|status| status.is_empty() || status.contains("State:\tZ"))
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn killed_worker_is_replaced_without_an_error() -> anyhow::Result<()> {
    let (node, client) = start().await?;
    check_healthy(&node, &client).await?;
    for _ in 0..5 {
        let workers = workers(&node)?;
        ensure!(workers.len() == 1, "{workers:?}");
        ensure!(Command::new("kill").arg("-KILL").args(workers).status()?.success());
        publish(&client, "healthy", &[json!("text")]).await?.remove(0)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_subscription_dead_letters_only_the_culprits_after_a_restart() -> anyhow::Result<()> {
    let (mut node, client) = start().await?;
    let receiver = Receiver::start().await;
    client.create_type_with_schema("pinned", &exponential(40)).await?;
    let subscription = client.subscribe_pinned("pinned", 1, &receiver.url()).await?;
    client.add_schema_version("pinned", &json!({})).await?;
    client.pause(&subscription).await?;
    // The third culprit throttles the schema, so the last event must wait.
    let data = [json!("first"), json!(1), json!(2), json!(3), json!("last")];
    publish(&client, "pinned", &data).await?.into_iter().collect::<Result<(), _>>()?;
    client.resume(&subscription).await?;
    node.kill()?;
    node.restart().await?;

    let client = connect(&node, &node.key()?).await?;
    let stats = eventually("all events to settle", DEADLINE, || async {
        let stats = client.stats(&subscription).await?;
        ensure!(stats.delivered + stats.dead_lettered == 5, "{stats:?}");
        Ok(stats)
    });
    ensure!(stats.await?.dead_lettered == 3);
    let delivered: Vec<_> =
        receiver.delivered().into_iter().map(|delivered| delivered.event["data"].clone()).collect();
    ensure!(delivered == [json!("first"), json!("last")], "{delivered:?}");
    check_healthy(&node, &client).await
}
