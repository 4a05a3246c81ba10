//! `fanfare status`: shows all subscriptions, failing ones first.

use crate::{
    age::span,
    failure::Failure,
    names,
    page::Limit,
    session::Session,
    subscription::{NODE_PAUSED, StatusLine, SubscriptionHealth, collect_health, dead_letter_count},
    terminal::{count, print_status},
};

pub(crate) async fn run(limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let subscriptions = names::subscriptions(&client, limit).await?;
    let mut healths = collect_health(&client, subscriptions).await;
    healths.sort_by_key(|health| (!health.needs_attention(), health.until_loss().unwrap_or(i64::MAX)));
    if session.output.is_json() {
        return healths.iter().try_for_each(|health| match &health.stats {
            Ok(stats) => session.output.record(stats),
            Err(status) => Err(Failure::from_status("list subscription stats", status)),
        });
    }
    let is_paused = healths.iter().any(SubscriptionHealth::is_node_paused);
    let summary = if is_paused { NODE_PAUSED.to_owned() } else { summary(&healths) };
    session
        .output
        .table(&healths.into_iter().map(StatusLine).collect::<Vec<_>>(), &names::for_sinks(&client).await)?;
    print_status(&summary);
    Ok(())
}

fn summary(healths: &[SubscriptionHealth]) -> String {
    let failing = healths.iter().filter(|health| health.needs_attention()).count();
    let pending: u64 = healths.iter().flat_map(|health| &health.stats).map(|stats| stats.pending).sum();
    let dead: u64 = healths.iter().flat_map(|health| &health.stats).map(dead_letter_count).sum();
    let loss = healths.iter().filter_map(SubscriptionHealth::until_loss).min();
    let loss = match loss {
        None => String::new(),
        Some(..=0) => "; the oldest are expiring now".to_owned(),
        Some(until) => {
            format!("; the oldest expires in {}, or sooner if the log fills up", span(until.unsigned_abs()))
        }
    };
    let dead = if dead > 0 {
        format!("\n{}: see `fanfare deadletter list`", count(dead, "dead letter"))
    } else {
        String::new()
    };
    let (subscriptions, pending) = (count(healths.len(), "subscription"), count(pending, "pending event"));
    format!("{subscriptions}, {failing} needing attention; {pending}{loss}{dead}")
}

#[cfg(test)]
mod tests {
    use fanfare_proto::v1::SubscriptionStats;

    use super::*;

    #[test]
    fn redriven_and_purged_dead_letters_are_not_counted() {
        let stats = SubscriptionStats { dead_lettered: 7, redriven: 2, purged: 1, ..Default::default() };
        assert_eq!(dead_letter_count(&stats), 4);
        assert_eq!(dead_letter_count(&SubscriptionStats { redriven: 6, ..stats }), 0);
    }
}
