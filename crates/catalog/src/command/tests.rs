use fanfare_model::{
    AccountId, ClientCertificate, DeliverySettings, Secret, SinkConfig, SinkId, WebhookConfig, WebhookMethod,
};

use super::*;
use crate::OwnLimits;

fn delivery() -> DeliverySettings {
    DeliverySettings {
        concurrency_max: Some(8),
        requests_per_second_max: Some(50),
        retry_initial_ms: Some(500),
        retry_max_ms: None,
        attempts_max: Some(20),
        profile: fanfare_model::DeliveryProfile::Standard,
    }
}

fn golden() -> Command {
    let webhook = WebhookConfig {
        destination: "https://example.com/hook".to_owned(),
        method: WebhookMethod::Post,
        batch_events: true,
        batch_events_max: 100,
        timeout_ms: 15_000,
        signing_secret: Secret::new("whsec_AAAA".to_owned()),
        previous_secret: None,
        twilio_auth_token: None,
        signs_as_account: false,
        next_auth_token: None,
        ca_certificates: Some("PEM of a CA".to_owned()),
        client_certificate: Some(ClientCertificate {
            chain: "PEM of a certificate".to_owned(),
            key: Secret::new("PEM of a key".to_owned()),
            expires: Timestamp(1_800_000_000_000),
        }),
        headers: [].into(),
    };
    let config = SinkConfig::Webhook(webhook);
    let sink = NewSink { description: "orders".to_owned(), config, delivery: delivery() };
    let (account, id) = (AccountId::from_bytes([1; 16]), SinkId::from_bytes([2; 16]));
    let request = RequestId { id: "deploy-1".to_owned(), arguments: [3; 32] };
    let conditions = Some(Conditions { account, expected_revision: None, request: Some(request) });
    let change = Change::CreateSink { account, id, sink };
    Command::new(Timestamp(1_700_000_000_000), change).under(conditions)
}

#[test]
fn a_stored_command_stays_readable() {
    let stored = include_str!("../../tests/golden/command-v6.json").trim_end();
    assert_eq!(String::from_utf8(golden().encode()).unwrap(), stored);
    assert_eq!(Command::decode(stored.as_bytes()), Ok(golden()));
}

#[test]
fn a_sink_of_an_earlier_version_has_what_was_stored() {
    let earlier = [
        (include_str!("../../tests/golden/command-v3.json"), DeliverySettings::default()),
        (include_str!("../../tests/golden/command-v4.json"), delivery()),
        (include_str!("../../tests/golden/command-v5.json"), delivery()),
    ];
    for (stored, delivery) in earlier {
        let Change::CreateSink { sink, .. } = Command::decode(stored.trim_end().as_bytes()).unwrap().change
        else {
            panic!("the command creates a sink")
        };
        assert_eq!((sink.description.as_str(), sink.delivery), ("orders", delivery));
    }
}

#[test]
fn a_stored_command_of_a_key_stays_readable() {
    let id = |number| KeyId::from_bytes([number; 16]);
    let account = AccountId::from_bytes([1; 16]);
    let key = |role, expires| KeyRecord {
        id: id(2),
        description: "ci".to_owned(),
        secret_hash: [3; 32],
        role,
        expires,
        signing_secret: None,
    };
    let overlap_ends = Some(Timestamp(9));
    let changes = [
        Change::CreateKey { account, key: key(Role::Reader, Some(Timestamp(8))) },
        Change::RotateKey { account, id: id(1), successor: key(Role::Operator, None), overlap_ends },
        Change::RevokeKey { account, id: id(1) },
    ];
    let stored = include_str!("../../tests/golden/command-v6-keys.json").lines();
    for (change, stored) in changes.into_iter().zip(stored) {
        let command = Command::new(Timestamp(7), change);
        assert_eq!(String::from_utf8(command.encode()).unwrap(), stored);
        assert_eq!(Command::decode(stored.as_bytes()), Ok(command));
    }
}

#[test]
fn a_stored_command_of_an_operator_stays_readable() {
    let (account, broker) = (AccountId::from_bytes([1; 16]), BrokerId(57));
    let limits = OwnLimits { sinks_max: Some(500), ..OwnLimits::default() };
    let changes = [
        ClusterChange::OwnLimits { account, limits },
        ClusterChange::Drain { broker },
        ClusterChange::Undrain { broker },
        ClusterChange::PreferLeader { partition: PartitionId::events(3), broker },
    ];
    let stored = include_str!("../../tests/golden/command-v7.json").lines();
    assert_eq!(stored.clone().count(), changes.len());
    for (change, stored) in changes.into_iter().zip(stored) {
        let command = Command::new(Timestamp(7), Change::Cluster(change));
        assert_eq!(String::from_utf8(command.encode()).unwrap(), stored);
        assert_eq!(Command::decode(stored.as_bytes()), Ok(command));
    }
}

#[test]
fn a_stored_command_of_a_subaccount_or_a_signing_key_stays_readable() {
    let (parent, id) = (AccountId::from_bytes([1; 16]), AccountId::from_bytes([4; 16]));
    let account = NewAccount { id, name: "eu".to_owned(), partitions: 12, parent: Some(parent) };
    let key = KeyRecord {
        id: KeyId::from_bytes([2; 16]),
        description: String::new(),
        secret_hash: [3; 32],
        role: Role::Admin,
        expires: None,
        signing_secret: Some(Secret::new("text".to_owned())),
    };
    let changes = [
        Change::CreateAccount(account),
        Change::CreateKey { account: id, key },
        Change::DeleteAccount { account: id },
    ];
    let stored = include_str!("../../tests/golden/command-v8.json").lines();
    assert_eq!(stored.clone().count(), changes.len());
    for (change, stored) in changes.into_iter().zip(stored) {
        let command = Command::new(Timestamp(7), change);
        assert_eq!(String::from_utf8(command.encode()).unwrap(), stored);
        assert_eq!(Command::decode(stored.as_bytes()), Ok(command));
    }
}

#[test]
fn a_stored_command_of_retained_bytes_or_a_draining_repoint_stays_readable() {
    let (account, id) = (AccountId::from_bytes([1; 16]), SubscriptionId::from_bytes([4; 16]));
    let limits = OwnLimits { retained_bytes_max: Some(5), subaccounts_max: Some(6), ..OwnLimits::default() };
    let spec = NewSubscription {
        description: String::new(),
        sink: SinkId::from_bytes([2; 16]),
        types: Vec::new(),
        includes_subaccounts: false,
        drains_old_sink: true,
    };
    let changes = [
        Change::Cluster(ClusterChange::OwnLimits { account, limits }),
        Change::UpdateSubscription { account, id, spec, expected_revision: None },
    ];
    let stored = include_str!("../../tests/golden/command-v9.json").lines();
    assert_eq!(
        Vec::from_iter(stored.map(|line| Command::decode(line.as_bytes()))),
        changes.map(|change| Ok(Command::new(Timestamp(7), change)))
    );
}

#[test]
fn a_key_from_before_roles_is_an_admin_and_keeps_its_secret() {
    let id = KeyId::from_bytes([2; 16]);
    let (key, digest) = (id.to_string(), "03".repeat(32));
    let account = AccountId::from_bytes([1; 16]);
    let stored = format!(
        r#"{{"v":5,"time":7,"change":{{"create_key":{{"account":"{account}","key":{{"id":"{key}","description":"","secret_hash":"{digest}"}}}}}}}}"#
    );
    let Change::CreateKey { key, .. } = Command::decode(stored.as_bytes()).unwrap().change else {
        panic!("the command creates a key")
    };
    assert_eq!((key.role, key.expires, key.secret_hash), (Role::Admin, None, keyed_hash(id, &[3; 32])));
}

#[test]
fn an_older_command_is_refused_by_its_version_alone() {
    for version in [0, 1, 2] {
        let stored = format!(r#"{{"v":{version},"time":7,"change":{{}}}}"#);
        assert_eq!(Command::decode(stored.as_bytes()), Err(CommandError::Older { version }));
    }
}

#[test]
fn a_newer_command_is_refused_by_its_version_alone() {
    let stored = br#"{"change":{"split_atom":[1,2]},"v":10,"who":"knows"}"#;
    assert_eq!(Command::decode(stored), Err(CommandError::Newer { version: 10 }));
}

#[test]
fn an_unknown_field_or_change_is_refused() {
    let base = String::from_utf8(golden().encode()).unwrap();
    let stored = [
        String::new(),
        "{}".to_owned(),
        base.replace(r#""id":"#, r#""colour":"red","id":"#),
        base.replace(r#""v":6"#, r#""v":6,"urgent":true"#),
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
    let printed = format!("{:?}", golden());
    assert!(printed.contains("example.com"), "{printed}");
    assert!(!printed.contains("whsec_AAAA") && !printed.contains("PEM of a key"), "{printed}");
}

#[test]
fn a_command_of_version_9_waits_until_every_member_reads_it() {
    let broker =
        |id| crate::Broker { id, incarnation: [1; 16], address: String::new(), registered: Timestamp(0) };
    let brokers = [1, 2, 3].map(BrokerId).map(|id| (id, broker(id))).into();
    let cluster = ClusterView { format_version: 2, brokers, ..ClusterView::default() };
    let command = |limits| Command::new(Timestamp(0), Change::SetLimits(limits));
    command(AccountLimits::default()).check_readable_in(&cluster).unwrap();
    let newer = command(AccountLimits { retained_bytes_max: 1 << 30, ..AccountLimits::default() });
    assert!(newer.check_readable_in(&cluster).unwrap_err().to_string().contains("cluster upgrade"));
    newer.check_readable_in(&ClusterView { format_version: 3, ..cluster }).unwrap();
}
