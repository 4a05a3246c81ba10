//! Property tests: for any command sequence, replicas stay byte-identical, even after restoring from a checkpoint.

use proptest::{collection::vec, option, prelude::*, sample::select};

use super::*;

/// Draws from small pools so that commands often affect the same objects.
fn picked_type(name: String, pick: u8) -> NewEventType {
    let schema = (pick != 1).then(|| ["a", "b", "c", "d"][usize::from(pick)].to_owned());
    let status = [
        EventTypeStatus::Available,
        EventTypeStatus::Deprecated,
        EventTypeStatus::Restricted,
        EventTypeStatus::Discontinued,
    ][usize::from(pick)];
    NewEventType {
        name,
        description: String::new(),
        schema,
        status,
        is_system: pick == 0,
        sink_kinds: [].into(),
    }
}

fn change() -> impl Strategy<Value = Change> {
    let owner = select(vec![ACCOUNT, AccountId::from_bytes([1; 16]), AccountId::from_bytes([2; 16])]);
    (owner, 0..31_u8, 0..4_u8, option::weighted(0.2, 1..40_u64)).prop_map(
        |(account, verb, pick, expected_revision)| {
            let name = ["a", "b", "c", "not a name"][usize::from(pick)].to_owned();
            let event_type = picked_type(name.clone(), pick);
            let (sink_id, id) = (SinkId::from_bytes([pick; 16]), SubscriptionId::from_bytes([pick; 16]));
            let config = if pick == 3 { kinesis("arn") } else { webhook("whsec_AAAA", None) };
            let sink = described("", config);
            let types = vec![SubscribedType {
                event_type: name.clone(),
                schema_version: expected_revision.map(|_| 1),
            }];
            let spec = NewSubscription {
                name: None,
                description: String::new(),
                sink: sink_id,
                types,
                includes_subaccounts: false,
                drains_old_sink: false,
            };
            let created = CreatedSubscription { id, spec: spec.clone(), start: StartAt::Time(Timestamp(9)) };
            let (description, document) = (String::new(), "{}".to_owned());
            let compatibility = if pick == 3 { Compatibility::Full } else { Compatibility::default() };
            match verb {
                0 => Change::CreateAccount(self::account(account, &account.to_string())),
                1 => Change::Bootstrap { account: self::account(account, "first"), key: key_record(pick) },
                2 => Change::CreateKey { account, key: key_record(pick) },
                20 => Change::RotateKey {
                    account,
                    id: KeyId::from_bytes([pick; 16]),
                    successor: key_record(pick + 1),
                    overlap_ends: expected_revision.map(Timestamp),
                },
                21 => Change::RevokeKey { account, id: KeyId::from_bytes([pick; 16]) },
                22 => Change::ReplaceBroker {
                    broker: BrokerId(expected_revision.unwrap_or(1)),
                    address: pick.to_string(),
                },
                23 | 24 => Change::JoinBroker {
                    broker: BrokerId(expected_revision.unwrap_or(1)),
                    incarnation: [pick; 16],
                },
                3 => Change::CreateEventType { account, event_type },
                4 => Change::UpdateEventType { account, event_type, expected_revision },
                5 => Change::DeleteEventType { account, name },
                6 => Change::CreateSchema { account, id: name, description, document, compatibility },
                7 => Change::CreateSchemaVersion { account, id: name, document },
                8 => {
                    Change::UpdateSchema { account, id: name, description, expected_revision, compatibility }
                }
                9 => Change::DeleteSchema { account, id: name },
                10 => Change::CreateSink { account, id: sink_id, sink },
                11 => Change::UpdateSink { account, id: sink_id, sink, expected_revision },
                12 => Change::DeleteSink { account, id: sink_id },
                13 => Change::CreateSubscription { account, subscription: created },
                14 => Change::UpdateSubscription { account, id, spec, expected_revision },
                15 => Change::RegisterBroker(NewBroker {
                    incarnation: [pick; 16],
                    address: String::new(),
                    initial_member: (pick < 2).then_some(BrokerId(u64::from(pick) + 1)),
                }),
                16 => Change::AssignReplicas {
                    broker: BrokerId(expected_revision.unwrap_or(1)),
                    partitions: vec![PartitionId::events(pick.into()), PartitionId::dead_letters(0)],
                },
                17 => Change::RemoveReplicas {
                    broker: BrokerId(1),
                    partitions: vec![PartitionId::events(pick.into())],
                },
                18 => Change::SetLimits(AccountLimits { sinks_max: pick.into(), ..AccountLimits::default() }),
                25 => Change::Cluster(ClusterChange::OwnLimits {
                    account,
                    limits: OwnLimits { schemas_max: Some(pick.into()), ..OwnLimits::default() },
                    family: OwnLimits { sinks_max: Some(pick.into()), ..OwnLimits::default() },
                }),
                26 => Change::Cluster(ClusterChange::Drain { broker: BrokerId(pick.into()) }),
                27 => Change::Cluster(ClusterChange::Undrain { broker: BrokerId(pick.into()) }),
                29 => Change::DeleteAccount { account },
                30 => Change::SeekSubscription { account, id, start: StartAt::Earliest },
                28 => Change::Cluster(ClusterChange::PreferLeader {
                    partition: PartitionId::events(pick.into()),
                    broker: BrokerId(1),
                }),
                _ if pick == 0 => Change::DeleteSubscription { account, id: SUBSCRIPTION },
                _ if pick == 1 => Change::DeleteSubscription { account, id },
                _ if pick == 2 => Change::PauseSubscription { account, id },
                _ => Change::ResumeSubscription { account, id: SUBSCRIPTION },
            }
        },
    )
}

/// Checks referential integrity.
fn assert_whole(view: &View) {
    for account in view.accounts.values() {
        for event_type in account.event_types.values() {
            let schema = event_type.schema.as_ref();
            assert!(schema.is_none_or(|id| account.schemas.contains_key(id)), "{event_type:?}");
        }
        for subscription in account.subscriptions.values() {
            assert!(account.sinks.contains_key(&subscription.sink), "{subscription:?}");
            assert!(subscription.epoch <= subscription.revision && subscription.revision <= view.revision);
            for one in &subscription.types {
                let event_type = account.event_type(&one.event_type).expect("a named type exists");
                if let Some(version) = one.schema_version {
                    let schema = account.schema_of(event_type).expect("a pinned type has a schema");
                    assert!(schema.version(version).is_some(), "{subscription:?}");
                }
            }
        }
    }
    for pair in view.cluster.replicas.windows(2) {
        assert!((pair[0].partition, pair[0].broker) < (pair[1].partition, pair[1].broker), "{pair:?}");
    }
    assert!(view.cluster.replicas.iter().all(|placed| view.cluster.brokers.contains_key(&placed.broker)));
    assert_eq!(
        *view,
        View::of(view.revision, view.cluster.clone(), view.accounts.clone()),
        "the index of keys is the accounts' keys"
    );
}

proptest! {
    #[test]
    fn replicas_stay_identical_across_restores(changes in vec(change(), 0..120), cut in 0..120_usize) {
        let mut one = Replica::populated();
        let mut other = Replica::populated();
        for (index, change) in changes.into_iter().enumerate() {
            if index == cut {
                // The restored state shares no memory with the original.
                other.state = State::decode(&other.state.encode()).unwrap();
                prop_assert_eq!(&other.state, &one.state);
            }
            let before = one.state.view.clone();
            let first = one.apply(change.clone());
            let second = other.apply(change);
            match (&first, &second) {
                (Ok(first), Ok(second)) => prop_assert_eq!(first.revision, second.revision),
                (Err(first), Err(second)) => {
                    prop_assert_eq!(first, second);
                    prop_assert_eq!(&one.state.view, &before);
                }
                _ => prop_assert!(false, "{:?} and {:?}", first, second),
            }
            assert_whole(&one.state.view);
        }
        prop_assert_eq!(one.state.encode(), other.state.encode());
        prop_assert_eq!(one.state.hash(), other.state.hash());
    }
}
