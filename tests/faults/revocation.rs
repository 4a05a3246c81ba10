//! Revokes an API key while one node is cut off from the catalog leader but can still commit events.

use std::time::Duration;

use anyhow::{Context, ensure};
use fanfare_proto::v1::{ApiKey, CreateApiKeyRequest, ReadEventsRequest, RevokeApiKeyRequest, Role};
use fanfare_testkit::eventually;
use fanfare_tests::client::{Client, event};
use tokio::time::timeout;
use tonic::Code;

use crate::cluster::Cluster;

const DEADLINE: Duration = Duration::from_secs(30);

/// Cuts one node off from the catalog leader while the third node leads the event partition. Returns `true` if packets
/// were dropped.
pub(crate) async fn revoke_behind_cut(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let status = cluster.clients[0].cluster().await?;
    let node = |machine: usize| {
        let address = cluster.machines[machine].peer_address();
        status.nodes.iter().find(|node| node.address == address)
    };
    let leader = (0..3).find(|machine| node(*machine).is_some_and(|node| node.leads_catalog));
    let leader = leader.context("the catalog's leader")?;
    let (between, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    let (operator, chosen) = (&cluster.clients[between], node(between).context("a member")?.id);
    eventually("the middle node to become leader", DEADLINE, async || {
        anyhow::Ok(operator.transfer_leadership(&cluster.partition()?, chosen).await?)
    })
    .await?;

    let api_key = Some(ApiKey { role: Role::Admin.into(), ..ApiKey::default() });
    let mut keys = operator.library().api_keys();
    let created =
        keys.create_api_key(CreateApiKeyRequest { api_key, ..Default::default() }).await?.into_inner();
    let id = created.api_key.context("the key")?.id;
    let holder = Client::connect(
        cluster.machines[behind].node.address().context("the node is not running")?,
        &created.secret,
    )
    .await?;
    holder.create_type(&id).await?;
    let event = event(&id, &id, &id, &serde_json::json!({}));
    holder.publish(event.clone()).await?;
    let mut read =
        holder.library().read_events(ReadEventsRequest { follow: true, ..Default::default() }).await?;

    cluster.machines[behind].ignore(&cluster.machines[leader])?;
    cluster.machines[leader].ignore(&cluster.machines[behind])?;
    keys.revoke_api_key(RevokeApiKeyRequest { id, ..Default::default() }).await?;
    let ended = timeout(DEADLINE, async { while let Ok(Some(_)) = read.message().await {} });
    ended.await.context("a revoked key can still read")?;
    let rejected = holder.publish(event).await.err().context("a revoked key can still publish")?;
    ensure!(matches!(rejected.code(), Code::Unavailable | Code::Unauthenticated), "{rejected}");
    Ok(cluster.machines[behind].unblock_all()? + cluster.machines[leader].unblock_all()? > 0)
}
