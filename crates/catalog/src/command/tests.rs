use fanfare_model::{AccountId, AccountKeys, DeliverySettings, Secret, SinkConfig, SinkId};

use super::*;
use crate::OwnLimits;

fn delivery() -> DeliverySettings {
    DeliverySettings {
        concurrency_max: Some(8),
        requests_per_second_max: Some(50),
        retry_initial_ms: Some(500),
        retry_max_ms: None,
        attempts_max: Some(20),
        timeout_ms: Some(5_000),
        profile: fanfare_model::DeliveryProfile::Standard,
    }
}

fn create_sink() -> Command {
    let account_keys = Some(AccountKeys { current: Some(Secret::new("account key".to_owned())), next: None });
    let config = SinkConfig { account_keys, ..crate::state::tests::webhook("whsec_AAAA", None) };
    let sink = NewSink { name: None, description: "orders".to_owned(), config, delivery: delivery() };
    let (account, id) = (AccountId::from_bytes([1; 16]), SinkId::from_bytes([2; 16]));
    let request = RequestId { id: "deploy-1".to_owned(), arguments: [3; 32] };
    let conditions = Some(Conditions { account, expected_revision: None, request: Some(request) });
    let change = Change::CreateSink { account, id, sink };
    Command::new(Timestamp(1_700_000_000_000), change).under(conditions)
}

#[test]
fn commands_match_the_golden_file() {
    let id = |number| KeyId::from_bytes([number; 16]);
    let (account, subaccount) = (AccountId::from_bytes([1; 16]), AccountId::from_bytes([4; 16]));
    let broker = BrokerId(57);
    let key = |role, expires| KeyRecord {
        id: id(2),
        description: "ci".to_owned(),
        secret_hash: [3; 32],
        role,
        expires,
        signing_secret: None,
    };
    let signing_key = KeyRecord {
        description: String::new(),
        signing_secret: Some(Secret::new("text".to_owned())),
        ..key(Role::Admin, None)
    };
    let limits = OwnLimits { sinks_max: Some(500), ..OwnLimits::default() };
    let spec = NewSubscription {
        name: None,
        description: String::new(),
        sink: SinkId::from_bytes([2; 16]),
        types: Vec::new(),
        includes_subaccounts: false,
        drains_old_sink: true,
    };
    let (subscription, overlap_ends) = (SubscriptionId::from_bytes([4; 16]), Some(Timestamp(9)));
    let changes = [
        Change::CreateKey { account, key: key(Role::Reader, Some(Timestamp(8))) },
        Change::RotateKey { account, id: id(1), successor: key(Role::Operator, None), overlap_ends },
        Change::RevokeKey { account, id: id(1) },
        Change::Cluster(ClusterChange::OwnLimits { account, limits, family: OwnLimits::default() }),
        Change::Cluster(ClusterChange::Drain { broker }),
        Change::Cluster(ClusterChange::Undrain { broker }),
        Change::Cluster(ClusterChange::PreferLeader { partition: PartitionId::events(3), broker }),
        Change::CreateAccount(NewAccount {
            id: subaccount,
            name: "eu".to_owned(),
            partitions: 12,
            parent: Some(account),
        }),
        Change::CreateKey { account: subaccount, key: signing_key },
        Change::DeleteAccount { account: subaccount },
        Change::UpdateSubscription { account, id: subscription, spec, expected_revision: None },
    ];
    let mut commands = vec![create_sink()];
    commands.extend(changes.map(|change| Command::new(Timestamp(7), change)));
    let golden = include_str!("../../tests/golden/commands.jsonl").lines();
    assert_eq!(golden.clone().count(), commands.len());
    for (command, stored) in commands.into_iter().zip(golden) {
        assert_eq!(String::from_utf8(command.encode()).unwrap(), stored);
        assert_eq!(Command::decode(stored.as_bytes()), Ok(command));
    }
}

#[test]
fn unknown_fields_are_rejected_in_every_golden_object() {
    for stored in include_str!("../../tests/golden/commands.jsonl").lines() {
        for (at, _) in stored.match_indices('}') {
            let extended = format!(r#"{},"unknown":1{}"#, &stored[..at], &stored[at..]);
            let decoded = Command::decode(extended.as_bytes());
            assert!(matches!(decoded, Err(CommandError::Malformed(_))), "accepted {extended}");
        }
    }
}

#[test]
fn sink_settings_from_a_later_version_wait_for_the_upgrade() {
    let Command { time, mut change, .. } = create_sink();
    let Change::CreateSink { sink, .. } = &mut change else { unreachable!() };
    sink.config.format_version = 2;
    let command = Command::new(time, change);
    let cluster = |format_version| ClusterView { format_version, ..ClusterView::default() };
    assert!(command.check_supported_by(&cluster(1)).unwrap_err().to_string().contains("cluster upgrade"));
    assert_eq!(command.check_supported_by(&cluster(2)), Ok(()));
}

#[test]
fn newer_command_is_rejected_by_its_version() {
    let stored = br#"{"change":{"split_atom":[1,2]},"v":10,"who":"knows"}"#;
    assert_eq!(Command::decode(stored), Err(CommandError::Newer { version: 10 }));
}

#[test]
fn malformed_commands_and_unknown_changes_are_rejected() {
    let base = String::from_utf8(create_sink().encode()).unwrap();
    let stored = [
        String::new(),
        "{}".to_owned(),
        base.replace("create_sink", "create_sieve"),
        base[..base.len() - 1].to_owned(),
    ];
    for stored in stored {
        let decoded = Command::decode(stored.as_bytes());
        assert!(matches!(decoded, Err(CommandError::Malformed(_))), "{stored} was read as {decoded:?}");
    }
}

#[test]
fn secrets_are_not_printed() {
    let printed = format!("{:?}", create_sink());
    assert!(printed.contains("example.com"), "{printed}");
    assert!(!printed.contains("whsec_AAAA") && !printed.contains("account key"), "{printed}");
}
