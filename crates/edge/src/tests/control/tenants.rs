use fanfare_proto::v1::*;

use super::*;

#[tokio::test]
async fn control_calls_without_valid_key_are_unauthenticated() {
    let node = Node::new().await;
    let mut client = EventTypeServiceClient::new(node.channel.clone());
    let status = rpc(client.list_event_types(ListEventTypesRequest::default())).await.unwrap_err();
    assert_eq!(summary(&status), (Code::Unauthenticated, "KEY_MISSING".to_owned()));
    let bearer = Bearer("nonsense".to_owned());
    let mut client = DeadLetterServiceClient::with_interceptor(node.channel.clone(), bearer);
    let status = rpc(client.list_dead_letters(ListDeadLettersRequest::default())).await.unwrap_err();
    assert_eq!(summary(&status), (Code::Unauthenticated, "KEY_INVALID".to_owned()));
}

#[tokio::test]
async fn an_unknown_method_is_denied() {
    let node = Node::new().await;
    let key = node.caller("acme").await.key;
    for (path, without_key) in [
        ("/fanfare.v1.SinkService/Unknown", Code::Unauthenticated),
        ("/fanfare.v1.UnknownService/Get", Code::Unimplemented),
    ] {
        for (key, code) in [(Some(&key), Code::Unimplemented), (None, without_key)] {
            let mut client = tonic::client::Grpc::new(node.channel.clone());
            client.ready().await.unwrap();
            let mut request = Request::new(GetSinkRequest::default());
            if let Some(key) = key {
                request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
            }
            let codec = tonic_prost::ProstCodec::<GetSinkRequest, GetSinkResponse>::default();
            let status = rpc(client.unary(request, path.parse().unwrap(), codec)).await.unwrap_err();
            assert_eq!(status.code(), code, "{path}: {status}");
        }
    }
}

#[tokio::test]
async fn an_account_neither_sees_nor_changes_objects_of_another() {
    let node = Node::new().await;
    let (acme, other) = (node.caller("acme").await, node.caller("other").await);
    acme.event_type("paid").await;
    let sink = acme.sink(webhook("https://example.com/")).await.unwrap();
    let selectors = vec![Selector { r#type: "paid".to_owned(), version: None }];
    let subscription = Subscription { sink_id: sink.id.clone(), selectors, ..Subscription::default() };
    let request =
        CreateSubscriptionRequest { subscription: Some(subscription.clone()), ..Default::default() };
    let own =
        rpc(acme.subscriptions.clone().create_subscription(request)).await.unwrap().subscription.unwrap();

    let mut types = other.event_types.clone();
    let mut sinks = other.sinks.clone();
    let mut subscriptions = other.subscriptions.clone();
    let name = "paid".to_owned();
    assert_eq!(rpc(types.list_event_types(ListEventTypesRequest::default())).await.unwrap().event_types, []);
    assert_eq!(rpc(sinks.list_sinks(ListSinksRequest::default())).await.unwrap().sinks, []);
    let list = rpc(subscriptions.list_subscriptions(ListSubscriptionsRequest::default())).await.unwrap();
    assert_eq!(list.subscriptions, []);
    let id = own.id.clone();
    let rejections = [
        rpc(types.get_event_type(GetEventTypeRequest { name: name.clone() })).await.unwrap_err(),
        rpc(types.delete_event_type(DeleteEventTypeRequest { name, ..Default::default() }))
            .await
            .unwrap_err(),
        rpc(sinks.get_sink(GetSinkRequest { id: sink.id.clone() })).await.unwrap_err(),
        rpc(sinks.delete_sink(DeleteSinkRequest { id: sink.id.clone(), ..Default::default() }))
            .await
            .unwrap_err(),
        rpc(sinks.update_sink(UpdateSinkRequest {
            id: sink.id.clone(),
            sink: Some(sink.clone()),
            update_mask: None,
        }))
        .await
        .unwrap_err(),
        rpc(subscriptions.get_subscription(GetSubscriptionRequest { id: id.clone() })).await.unwrap_err(),
        rpc(subscriptions
            .pause_subscription(PauseSubscriptionRequest { id: id.clone(), ..Default::default() }))
        .await
        .unwrap_err(),
        rpc(subscriptions
            .delete_subscription(DeleteSubscriptionRequest { id: id.clone(), ..Default::default() }))
        .await
        .unwrap_err(),
        rpc(subscriptions.get_subscription_stats(GetSubscriptionStatsRequest { id: id.clone() }))
            .await
            .unwrap_err(),
    ];
    for rejection in rejections {
        assert_eq!(rejection.code(), Code::NotFound, "{rejection}");
    }
    let request = CreateSubscriptionRequest { subscription: Some(subscription), ..Default::default() };
    let stolen = rpc(subscriptions.create_subscription(request)).await.unwrap_err();
    assert_eq!(field(&stolen), "subscription.sink_id", "another account's sink cannot be used");
    let request = GetSubscriptionRequest { id };
    let kept = rpc(acme.subscriptions.clone().get_subscription(request)).await.unwrap().subscription.unwrap();
    assert_eq!(kept, own);
}

#[tokio::test]
async fn changes_beyond_rate_limit_are_rejected_with_retry_delay() {
    let change_limits = ChangeLimits { per_second: 1, burst: 3, running_max: 8 };
    let options = NodeOptions { change_limits, ..NodeOptions::default() };
    let node = Node::of(super::super::Node::start(options).await);
    let (busy, other) = (node.caller("busy").await, node.caller("other").await);
    for name in ["one", "two", "three"] {
        busy.event_type(name).await;
    }
    let request = DeleteEventTypeRequest { name: "one".to_owned(), ..Default::default() };
    let rejected = rpc(busy.event_types.clone().delete_event_type(request)).await.unwrap_err();
    assert_eq!(summary(&rejected), (Code::ResourceExhausted, "OVERLOADED".to_owned()));
    let retry = rejected.get_details_retry_info().and_then(|info| info.retry_delay).expect("a retry delay");
    assert!(!retry.is_zero() && retry <= Duration::from_secs(1), "{retry:?}");
    other.event_type("one").await;
    let read = rpc(busy.event_types.clone().list_event_types(ListEventTypesRequest::default())).await;
    assert_eq!(read.unwrap().event_types.len(), 3, "reads do not count as changes");
}
