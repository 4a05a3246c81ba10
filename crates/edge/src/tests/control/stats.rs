//! Tests subscription statistics.

use fanfare_proto::v1::*;

use super::{
    subscriptions::{HOOK, create, stats, until, wanted},
    *,
};

async fn list(caller: &Caller, page_size: u32, page_token: &str) -> ListSubscriptionStatsResponse {
    let request = ListSubscriptionStatsRequest { page_size, page_token: page_token.to_owned() };
    rpc(caller.subscriptions.clone().list_subscription_stats(request)).await.unwrap()
}

#[tokio::test]
async fn deleted_subscription_keeps_its_stats() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let id = create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap().id;
    node.publish(&caller, "paid", "a").await;
    until(&caller, &id, |stats| stats.delivered == 1).await;
    let mut client = caller.subscriptions.clone();
    let pause = PauseSubscriptionRequest { id: id.clone(), ..Default::default() };
    rpc(client.pause_subscription(pause)).await.unwrap();
    node.publish(&caller, "paid", "b").await;
    node.publish(&caller, "paid", "c").await;
    until(&caller, &id, |stats| stats.pending == 2).await;
    let held = stats(&caller, &id).await;
    assert!(held.oldest_pending_time.is_some() && held.delete_time.is_none());

    let delete = DeleteSubscriptionRequest { id: id.clone(), ..Default::default() };
    let deleted = rpc(client.delete_subscription(delete)).await.unwrap();
    assert_eq!((deleted.cancelled, deleted.reconciling), (2, false));
    let last = stats(&caller, &id).await;
    assert_eq!((last.subscription_id.as_str(), last.state()), (id.as_str(), DeliveryState::Deleted));
    assert_eq!((last.matched, last.delivered, last.cancelled, last.pending), (3, 1, 2, 0));
    assert_eq!(last.reasons, [("deleted".to_owned(), 2)].into());
    assert!(last.delete_time.is_some() && last.oldest_pending_time.is_none());
    assert_eq!(list(&caller, 0, "").await.stats, [SubscriptionStats { partitions: Vec::new(), ..last }]);

    let other = node.caller("other").await;
    let mut foreign = other.subscriptions.clone();
    let rejected = rpc(foreign.get_subscription_stats(GetSubscriptionStatsRequest { id })).await;
    assert_eq!(summary(&rejected.unwrap_err()), (Code::NotFound, "SUBSCRIPTION_UNKNOWN".to_owned()));
    assert_eq!(list(&other, 0, "").await.stats, []);
}

#[tokio::test]
async fn subscription_stats_are_paged_by_id() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let mut ids = Vec::new();
    for _ in 0..5 {
        ids.push(create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap().id);
    }
    let gone = DeleteSubscriptionRequest { id: ids[2].clone(), ..Default::default() };
    rpc(caller.subscriptions.clone().delete_subscription(gone)).await.unwrap();
    ids.sort_unstable();
    let (mut listed, mut token) = (Vec::new(), String::new());
    loop {
        let page = list(&caller, 2, &token).await;
        assert!((1..=2).contains(&page.stats.len()));
        listed.extend(page.stats.into_iter().map(|stats| stats.subscription_id));
        token = page.next_page_token;
        if token.is_empty() {
            break;
        }
    }
    assert_eq!(listed, ids);
}
