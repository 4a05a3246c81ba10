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
