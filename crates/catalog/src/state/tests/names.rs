//! Names of sinks, subscriptions and accounts.

use super::*;

fn named_sink(name: Option<&str>) -> NewSink {
    NewSink { name: name.map(str::to_owned), ..described("", webhook("whsec_AAAA", None)) }
}

fn create_sink(name: &str) -> Change {
    Change::CreateSink { account: ACCOUNT, id: SinkId::from_bytes([1; 16]), sink: named_sink(Some(name)) }
}

fn rename_sink(name: Option<&str>) -> Change {
    Change::UpdateSink { account: ACCOUNT, id: SINK, sink: named_sink(name), expected_revision: None }
}

#[test]
fn names_are_unique_per_kind_until_they_are_cleared() {
    let mut replica = Replica::populated();
    let taken = |kind| ChangeError::NameTaken { kind, name: "orders".to_owned() };
    replica.apply(rename_sink(Some("orders"))).unwrap();
    replica.apply(rename_sink(Some("orders"))).expect("a sink can keep its own name");
    assert_eq!(replica.apply(create_sink("orders")).unwrap_err(), taken(ObjectKind::Sink));
    replica.apply(rename_sink(None)).unwrap();
    replica.apply(create_sink("orders")).unwrap();
    assert_eq!(replica.apply(rename_sink(Some("orders"))).unwrap_err(), taken(ObjectKind::Sink));

    let named = || NewSubscription { name: Some("orders".to_owned()), ..spec(&[("order.sent", None)]) };
    replica.apply(update_subscription(named(), None)).expect("sinks have a separate namespace");
    replica.apply(update_subscription(named(), None)).expect("a subscription can keep its own name");
    assert_eq!(replica.apply(subscribe(1, named())).unwrap_err(), taken(ObjectKind::Subscription));
}

#[test]
fn invalid_names_are_rejected() {
    let mut replica = Replica::populated();
    let mut invalid_field = |change| match replica.apply(change) {
        Err(ChangeError::Invalid { field, .. }) => field,
        other => panic!("{other:?}"),
    };
    let id = SINK.to_string();
    for name in ["", "Orders", "-a", "1a", "..", "a b", "a/b", &"a".repeat(64), &id, &id.to_lowercase()] {
        assert_eq!(invalid_field(create_sink(name)), "sink.name", "{name}");
    }
    let new = account(AccountId::from_bytes([1; 16]), &ACCOUNT.to_string());
    assert_eq!(invalid_field(Change::CreateAccount(new)), "account.name");
    replica.apply(create_sink("orders-v2.eu_west")).unwrap();
}
