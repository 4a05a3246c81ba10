//! Converts subscription statistics to protobuf messages.

use fanfare_control::{Control, DeliveryState, SubscriptionStats, Tenant};
use fanfare_proto::v1;

use crate::{grpc::time::to_api, page::PagedList, problem::Problem};

pub(super) async fn get(
    control: &Control,
    tenant: Tenant,
    id: &str,
) -> Result<v1::SubscriptionStats, Problem> {
    control.ensure_stats_linearizable(tenant).await?;
    let id = &control.subscription_id(tenant, "id", id)?.to_string();
    message(control, tenant, id, control.timed_subscription_stats(tenant, id).await?)
}

pub(super) async fn list(
    control: &Control,
    tenant: Tenant,
    request: &v1::ListSubscriptionStatsRequest,
) -> Result<v1::ListSubscriptionStatsResponse, Problem> {
    let list = PagedList::new("subscription_stats");
    let page = list.request(request.page_size, &request.page_token)?;
    control.ensure_stats_linearizable(tenant).await?;
    let listed = control.list_subscription_stats(tenant, &page).await?;
    let stats = listed.items.into_iter().map(|(id, stats)| {
        let message = message(control, tenant, &id.to_string(), stats)?;
        Ok(v1::SubscriptionStats { partitions: Vec::new(), ..message })
    });
    let stats = stats.collect::<Result<_, Problem>>()?;
    Ok(v1::ListSubscriptionStatsResponse { stats, next_page_token: list.token(listed.next) })
}

fn message(
    control: &Control,
    tenant: Tenant,
    id: &str,
    stats: SubscriptionStats,
) -> Result<v1::SubscriptionStats, Problem> {
    let withdrawals = control.withdrawals(tenant, id)?;
    let draining_sink = control.draining_sink(tenant, id);
    let state = match stats.state {
        DeliveryState::Unknown => v1::DeliveryState::Unspecified,
        DeliveryState::Active => v1::DeliveryState::Active,
        DeliveryState::Paused => v1::DeliveryState::Paused,
        DeliveryState::NodePaused => v1::DeliveryState::NodePaused,
        DeliveryState::SinkDown => v1::DeliveryState::SinkDown,
        DeliveryState::RejectsEverything => v1::DeliveryState::RejectsEverything,
        DeliveryState::Throttled => v1::DeliveryState::Throttled,
        DeliveryState::Deleted => v1::DeliveryState::Deleted,
    };
    let partitions = stats.partitions.into_iter().map(|(partition, matched, pending, frontier)| {
        v1::PartitionStats { partition: partition.into(), matched, pending, frontier: frontier.0 }
    });
    Ok(v1::SubscriptionStats {
        subscription_id: id.to_owned(),
        account_id: tenant.account().to_string(),
        state: state.into(),
        delete_time: stats.times.deleted.map(to_api),
        matched: stats.matched,
        delivered: stats.delivered,
        dead_lettered: stats.dead_lettered,
        expired: stats.expired,
        cancelled: stats.cancelled,
        pending: stats.pending,
        reasons: stats.reasons.into_iter().map(|(reason, count)| (reason.to_owned(), count)).collect(),
        redriven: withdrawals.redriven,
        purged: withdrawals.purged,
        oldest_pending_time: stats.times.oldest_pending.map(to_api),
        first_loss_time: stats.times.first_loss.map(to_api),
        parked_keys: stats.parked_keys,
        last_failure: stats.last_failure,
        failing_since_time: stats.times.failing_since.map(to_api),
        next_attempt_time: stats.times.next_attempt.map(to_api),
        partitions: partitions.collect(),
        draining_sink_id: draining_sink.map(|sink| sink.to_string()).unwrap_or_default(),
    })
}
