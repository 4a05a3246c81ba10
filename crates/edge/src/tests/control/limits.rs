//! Tests the account limits that operators set, both the defaults and per account.

use fanfare_proto::v1::{account_service_client::AccountServiceClient, *};
use prost_types::FieldMask;

use super::*;

#[tokio::test]
async fn changed_limits_apply_to_the_next_resource() {
    let node = Node::new().await;
    let (acme, other) = (node.caller("acme").await, node.caller("other").await);
    let operator = new_key(&node.catalog, acme.tenant.account(), fanfare_catalog::Role::Operator).await;
    let client = AccountServiceClient::with_interceptor(node.channel.clone(), Bearer(operator));
    let update = async |account_id: &str, limits: AccountLimits, paths: &[&str]| {
        let update_mask = Some(FieldMask { paths: paths.iter().map(|path| format!("own.{path}")).collect() });
        let account_id = account_id.to_owned();
        let request = UpdateAccountLimitsRequest {
            account_id,
            settings: Some(LimitSettings { own: Some(limits), ..LimitSettings::default() }),
            update_mask,
        };
        rpc(client.clone().update_account_limits(request)).await
    };
    let sinks = |sinks_max| AccountLimits { sinks_max, ..AccountLimits::default() };
    let id = acme.tenant.account().to_string();

    let found = rpc(client.clone().get_account_limits(GetAccountLimitsRequest::default())).await.unwrap();
    let every = found.limits.unwrap();
    assert_eq!((every.sinks_max, every.subscriptions_max), (Some(100), Some(100)));
    update("", sinks(Some(1)), &[]).await.unwrap();
    let own = update(&id, sinks(Some(2)), &[]).await.unwrap();
    assert_eq!(own.own, Some(sinks(Some(2))));
    assert_eq!(own.limits, Some(AccountLimits { sinks_max: Some(2), ..every }));
    for (caller, limit) in [(&acme, 2), (&other, 1)] {
        for _ in 0..limit {
            caller.sink(webhook("https://example.com/")).await.unwrap();
        }
        let rejected = caller.sink(webhook("https://example.com/")).await.unwrap_err();
        assert_eq!(summary(&rejected), (Code::ResourceExhausted, "SINKS_LIMIT".to_owned()));
    }

    // A field that is in the mask but unset reverts to its default.
    assert_eq!(update(&id, sinks(None), &["sinks_max"]).await.unwrap().limits.unwrap().sinks_max, Some(1));
    assert_eq!(update("", sinks(None), &["sinks_max"]).await.unwrap().limits, Some(every));
    acme.sink(webhook("https://example.com/")).await.unwrap();
    assert_eq!(field(&update("", sinks(None), &["sinks"]).await.unwrap_err()), "update_mask");
    let retained = |bytes| AccountLimits { retained_bytes_max: Some(bytes), ..AccountLimits::default() };
    assert_eq!(field(&update(&id, retained(1), &[]).await.unwrap_err()), "settings.own.retained_bytes_max");
    assert_eq!(update(&id, retained(1 << 30), &[]).await.unwrap().own, Some(retained(1 << 30)));
    let unknown = update("AC00000000000000000000000000000000", sinks(Some(1)), &[]).await.unwrap_err();
    assert_eq!(summary(&unknown), (Code::NotFound, "ACCOUNT_UNKNOWN".to_owned()));
}

#[tokio::test]
async fn publish_rate_limit_affects_only_its_account() {
    let node = Node::new().await;
    let (acme, other) = (node.caller("acme").await, node.caller("other").await);
    for caller in [&acme, &other] {
        caller.event_type("paid").await;
    }
    let operator = new_key(&node.catalog, acme.tenant.account(), fanfare_catalog::Role::Operator).await;
    let mut client = AccountServiceClient::with_interceptor(node.channel.clone(), Bearer(operator));
    let limits = Some(AccountLimits { events_per_second_max: Some(1), ..AccountLimits::default() });
    let account_id = acme.tenant.account().to_string();
    let request = UpdateAccountLimitsRequest {
        account_id,
        settings: Some(LimitSettings { own: limits, ..LimitSettings::default() }),
        update_mask: None,
    };
    let updated = rpc(client.update_account_limits(request)).await.unwrap().limits.unwrap();
    assert_eq!((updated.events_per_second_max, updated.bytes_per_second_max), (Some(1), None));

    let publish = async |caller: &Caller, ids: std::ops::Range<u32>| {
        let events = ids.map(|id| event(&id.to_string())).collect();
        let mut publisher = node.node.publisher(&caller.key);
        let results = rpc(publisher.publish_batch(PublishBatchRequest { events })).await.unwrap().results;
        results
            .iter()
            .filter(|result| matches!(result.outcome, Some(publish_result::Outcome::Position(_))))
            .count()
    };
    // A batch larger than one second's allowance is accepted, and then blocks publishing for over a minute.
    assert_eq!(publish(&acme, 0..100).await, 100);
    assert_eq!(publish(&acme, 100..101).await, 0);
    assert_eq!(publish(&other, 0..100).await + publish(&other, 100..200).await, 200);
    let mut publisher = node.node.publisher(&acme.key);
    let rejected = rpc(publisher.publish(PublishRequest { event: Some(event("x")) })).await.unwrap_err();
    assert_eq!(summary(&rejected), (Code::ResourceExhausted, "PUBLISH_RATE_LIMIT".to_owned()));
    let retry = rejected.get_details_retry_info().unwrap().retry_delay.unwrap();
    assert!(retry > Duration::from_secs(30), "{retry:?}");
}

#[tokio::test]
async fn family_limits_apply_across_subaccounts() {
    let node = Node::new().await;
    let acme = node.caller("acme").await;
    let operator = new_key(&node.catalog, acme.tenant.account(), fanfare_catalog::Role::Operator).await;
    let client = AccountServiceClient::with_interceptor(node.channel.clone(), Bearer(operator));
    let limit = async |account_id: &str, sinks_max| {
        let family = Some(AccountLimits { sinks_max, ..AccountLimits::default() });
        let request = UpdateAccountLimitsRequest {
            account_id: account_id.to_owned(),
            settings: Some(LimitSettings { family, ..LimitSettings::default() }),
            update_mask: Some(FieldMask { paths: vec!["family.sinks_max".to_owned()] }),
        };
        rpc(client.clone().update_account_limits(request)).await
    };
    let child = node.catalog.create_subaccount(acme.tenant.account(), "child").await.unwrap();
    let key = new_key(&node.catalog, child.id, fanfare_catalog::Role::Admin).await;
    let sinks = sink_service_client::SinkServiceClient::with_interceptor(node.channel.clone(), Bearer(key));
    let create = async || {
        let request = CreateSinkRequest { sink: Some(webhook("https://example.com/")), ..Default::default() };
        rpc(sinks.clone().create_sink(request)).await
    };

    let updated = limit("acme", Some(1)).await.unwrap();
    assert_eq!((updated.family.unwrap().sinks_max, updated.limits.unwrap().sinks_max), (Some(1), Some(100)));
    acme.sink(webhook("https://example.com/")).await.unwrap();
    assert_eq!(summary(&create().await.unwrap_err()), (Code::ResourceExhausted, "SINKS_LIMIT".to_owned()));
    for not_top_level in ["", "child"] {
        assert_eq!(field(&limit(not_top_level, Some(1)).await.unwrap_err()), "settings.family");
    }
    assert_eq!(limit("acme", None).await.unwrap().family, None);
    create().await.unwrap();
}
