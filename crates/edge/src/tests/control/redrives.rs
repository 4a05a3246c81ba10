//! Tests redriving and purging dead letters.

use fanfare_proto::v1::*;

use super::*;

const SUBSCRIPTION: &str = "DF00000000000000000000000000000001";

async fn purge(caller: &Caller, request: PurgeDeadLettersRequest) -> Result<Redrive, Status> {
    let started = rpc(caller.dead_letters.clone().purge_dead_letters(request)).await;
    started.map(|started| started.redrive.unwrap())
}

fn wanted(request_id: &str) -> PurgeDeadLettersRequest {
    PurgeDeadLettersRequest {
        subscription_id: SUBSCRIPTION.to_owned(),
        filter: Some(DeadLetterFilter {
            reasons: vec!["rejected".to_owned()],
            ..DeadLetterFilter::default()
        }),
        request_id: request_id.to_owned(),
    }
}

#[tokio::test]
async fn retried_purge_does_not_start_again() {
    let node = super::activity::node().await;
    let acme = node.caller("acme").await;
    let started = purge(&acme, wanted("monday")).await.unwrap();
    assert_eq!((started.subscription_id.as_str(), started.kind()), (SUBSCRIPTION, RedriveKind::Purge));
    assert_eq!(started.filter.as_ref().unwrap().reasons, ["rejected"]);
    assert_eq!(started.state(), RedriveState::Done, "there are no dead letters");
    assert_eq!(started.progress, Some(RedriveProgress { removed_count: 0, kept_count: 0, percent: 100 }));
    assert_eq!(purge(&acme, wanted("monday")).await.unwrap().id, started.id);
    assert_eq!(started.account_id, acme.tenant.account().to_string());
    let other = PurgeDeadLettersRequest { filter: None, ..wanted("monday") };
    let reused = purge(&acme, other).await.unwrap_err();
    assert_eq!(summary(&reused), (Code::AlreadyExists, "REQUEST_ID_REUSED".to_owned()));
    assert_ne!(purge(&acme, wanted("")).await.unwrap().id, started.id);

    let mut dead_letters = acme.dead_letters.clone();
    let listed = rpc(dead_letters.list_redrives(ListRedrivesRequest::default())).await.unwrap();
    assert_eq!((listed.redrives.len(), listed.next_page_token.as_str()), (2, ""));
    let got = rpc(dead_letters.get_redrive(GetRedriveRequest { id: started.id.clone() })).await.unwrap();
    assert_eq!(got.redrive.as_ref(), Some(&started));
    let cancelled = rpc(dead_letters.cancel_redrive(CancelRedriveRequest { id: started.id.clone() })).await;
    assert_eq!(cancelled.unwrap().redrive, Some(started.clone()), "a finished purge is unchanged");

    let mut foreign = node.caller("other").await.dead_letters;
    for rejected in [
        rpc(foreign.get_redrive(GetRedriveRequest { id: started.id.clone() })).await.map(drop),
        rpc(foreign.cancel_redrive(CancelRedriveRequest { id: started.id.clone() })).await.map(drop),
    ] {
        assert_eq!(summary(&rejected.unwrap_err()).1, "REDRIVE_UNKNOWN");
    }
    let mut logs = super::activity::logs(&node, &acme);
    let request = ListAuditRecordsRequest { name: started.id, ..Default::default() };
    let records = rpc(logs.list_audit_records(request)).await.unwrap().records;
    let requested =
        |record: &AuditRecord| record.after.parse::<serde_json::Value>().unwrap()["requested"].take();
    assert_eq!(
        Vec::from_iter(records.iter().map(requested)),
        ["cancel", "purge", "purge"],
        "the retry adds no record"
    );
}

#[tokio::test]
async fn redrive_with_unknown_subscription_or_invalid_filter_names_field() {
    let node = Node::new().await;
    let acme = node.caller("acme").await;
    let request = RedriveDeadLettersRequest {
        subscription_id: SUBSCRIPTION.to_owned(),
        ..RedriveDeadLettersRequest::default()
    };
    let unknown = rpc(acme.dead_letters.clone().redrive_dead_letters(request)).await.unwrap_err();
    assert_eq!(summary(&unknown).1, "SUBSCRIPTION_UNKNOWN");
    let by_ids = |ids: &[&str]| DeadLetterFilter {
        ids: ids.iter().map(|id| (*id).to_owned()).collect(),
        ..DeadLetterFilter::default()
    };
    let many = vec!["0".repeat(32); 1_001];
    let cases = [
        ("filter.reasons[0]", DeadLetterFilter { reasons: vec!["tired".to_owned()], ..by_ids(&[]) }),
        ("filter.ids[1]", by_ids(&[&"0".repeat(32), "x"])),
        ("filter.ids", by_ids(&many.iter().map(String::as_str).collect::<Vec<_>>())),
    ];
    for (field, filter) in cases {
        let rejected = purge(&acme, PurgeDeadLettersRequest { filter: Some(filter), ..wanted("") }).await;
        assert_eq!(fields(&rejected.unwrap_err()), [field]);
    }
    for id in ["x".repeat(65), "a b".to_owned()] {
        let rejected = purge(&acme, PurgeDeadLettersRequest { request_id: id, ..wanted("") }).await;
        assert_eq!(fields(&rejected.unwrap_err()), ["request_id"]);
    }
}
