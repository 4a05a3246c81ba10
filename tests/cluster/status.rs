//! Tests that status requests report the true state through any node.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_status_works_without_a_quorum_and_exits_with_an_error() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let through = cluster.nodes[0].address().context("the node is not running")?.to_owned();
    let status = || -> anyhow::Result<(Option<i32>, String)> {
        let output = Command::new(binary()?)
            .args(["cluster", "status", "--addr", &through, "--key", &key])
            .output()?;
        Ok((output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned()))
    };
    eventually("a healthy cluster", DEADLINE, async || {
        let (code, summary) = status()?;
        ensure!(code == Some(0) && summary.contains("healthy"), "{summary}");
        Ok(())
    })
    .await?;

    cluster.nodes[1].kill()?;
    cluster.nodes[2].kill()?;
    eventually("a report of the lost quorum", DEADLINE, async || {
        let (code, summary) = status()?;
        ensure!(code == Some(1) && summary.contains("the catalog has no leader"), "{summary}");
        ensure!(
            summary.contains("16 replicas unreachable") && !summary.contains("cluster replace"),
            "{summary}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_returns_the_failure_details() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    receiver.fail_with(503);
    let cluster = Cluster::start(&SETTINGS).await?;
    let clients = clients(&cluster, &cluster.key()?).await?;
    let subscription = clients[0].subscribe(EVENT_TYPE, &receiver.url()).await?;
    for number in 0..30 {
        let id = number.to_string();
        clients[0].publish(event(EVENT_TYPE, &id, &id, &serde_json::json!({}))).await?;
    }
    for client in &clients {
        eventually("the failure details", DEADLINE, async || {
            let stats = client.stats(&subscription).await?;
            ensure!(stats.last_failure.contains("503") && stats.failing_since_time.is_some(), "{stats:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
