//! Tests an account's activity logs while leaders are killed.

use fanfare_proto::v1::{ListAttemptsRequest, ListAuditRecordsRequest, ListErrorsRequest};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_audited_once_despite_immediate_failover() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    for name in ["first", "second", "third"] {
        let client = &clients(&cluster, &key).await?[0];
        let status = eventually("a leader", DEADLINE, async || {
            let status = client.cluster().await?;
            anyhow::ensure!(status.nodes.iter().any(|node| node.leads_catalog), "{status:?}");
            Ok(status)
        })
        .await?;
        let leader = status.nodes.iter().find(|node| node.leads_catalog).context("a leader")?;
        let leader =
            cluster.addresses.iter().position(|address| *address == leader.address).context("its process")?;
        client.create_type(name).await?;
        cluster.nodes[leader].kill()?;
        cluster.nodes[leader].restart().await?;
    }
    for client in clients(&cluster, &key).await? {
        eventually("three records", DEADLINE, async || {
            let page =
                client.library().activity().list_audit_records(ListAuditRecordsRequest::default()).await?;
            let names: Vec<_> = page.into_inner().records.into_iter().map(|record| record.name).collect();
            ensure!(names == ["third", "second", "first"], "{names:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attempts_and_expiry_warning_are_readable_with_one_node_down() -> anyhow::Result<()> {
    let receiver = fanfare_testkit::Receiver::with_status(503).await;
    let mut cluster =
        Cluster::start(&[&SETTINGS[..], &[("FANFARE_STORAGE__RETENTION", "8s")]].concat()).await?;
    let key = cluster.key()?;
    let first = &clients(&cluster, &key).await?[0];
    first.subscribe(EVENT_TYPE, &receiver.url()).await?;
    first.publish(event(EVENT_TYPE, "held", "key", &serde_json::json!({}))).await?;
    cluster.nodes[0].kill()?;
    for client in clients(&cluster, &key).await? {
        eventually("an attempt and a warning", DEADLINE, async || {
            let mut logs = client.library().activity();
            let request = ListAttemptsRequest { event_id: "held".to_owned(), ..Default::default() };
            let attempt =
                logs.list_attempts(request).await?.into_inner().attempts.pop().context("an attempt")?;
            ensure!(
                attempt.http_status == 503 && attempt.response_body.is_empty(),
                "expected status 503 and no response body from a private address: {attempt:?}"
            );
            let errors = logs.list_errors(ListErrorsRequest::default()).await?.into_inner().errors;
            ensure!(errors.iter().any(|error| error.code == 91301 && error.warning), "{errors:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
