//! `fanfare status`: shows all subscriptions, failing ones first.

use fanfare_client::Client;
use fanfare_proto::v1;

use crate::{
    age::{millis_until, span},
    failure::Failure,
    names,
    page::Limit,
    session::Session,
    subscription::{NODE_PAUSED, StatusLine, SubscriptionHealth, collect_health, dead_letter_count},
    terminal::{count, print_status},
};

/// How long a dead letter counts as new.
const NEW_DEAD_LETTER_MS: i64 = 24 * 3_600_000;
/// The maximum number of pages to search for a subscription's newest dead letter.
const PAGES_MAX: usize = 16;

pub(crate) async fn run(limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let subscriptions = names::subscriptions(&client, limit).await?;
    let mut healths = collect_health(&client, subscriptions).await;
    for health in &mut healths {
        health.has_new_dead_letters = has_new_dead_letters(&client, health).await;
    }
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

/// Returns true if the subscription has dead letters, unless the newest is known to be older than a day.
async fn has_new_dead_letters(client: &Client, health: &SubscriptionHealth) -> bool {
    if health.stats.as_ref().map_or(0, dead_letter_count) == 0 {
        return false;
    }
    let mut page_token = String::new();
    for _ in 0..PAGES_MAX {
        let request = client.request(v1::ListDeadLettersRequest {
            subscription_id: health.subscription.id.clone(),
            page_size: 1,
            page_token,
            order: v1::DeadLetterOrder::NewestFirst.into(),
            ..Default::default()
        });
        let Ok(page) = client.dead_letters().list_dead_letters(request).await else { break };
        let page = page.into_inner();
        if let Some(newest) = page.dead_letters.first() {
            return millis_until(newest.time.as_ref(), health.now)
                .is_none_or(|until| until > -NEW_DEAD_LETTER_MS);
        }
        if page.next_page_token.is_empty() {
            return false;
        }
        page_token = page.next_page_token;
    }
    true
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
