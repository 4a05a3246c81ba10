//! Tests redriving and purging dead letters.

use fanfare_proto::v1::*;

use super::*;

const SUBSCRIPTION: &str = "DF00000000000000000000000000000001";

async fn purge(caller: &Caller, request: PurgeDeadLettersRequest) -> Result<Redrive, Status> {
    let begun = answer(caller.dead_letters.clone().purge_dead_letters(request)).await;
    begun.map(|begun| begun.redrive.unwrap())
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
    let begun = purge(&acme, wanted("monday")).await.unwrap();
    assert_eq!((begun.subscription_id.as_str(), begun.kind()), (SUBSCRIPTION, RedriveKind::Purge));
    assert_eq!(begun.filter.as_ref().unwrap().reasons, ["rejected"]);
    assert_eq!(begun.state(), RedriveState::Done, "there are no dead letters");
    assert_eq!(begun.progress, Some(RedriveProgress { withdrawn_count: 0, stayed_count: 0, percent: 100 }));
    assert_eq!(purge(&acme, wanted("monday")).await.unwrap().id, begun.id);
    assert_eq!(begun.account_id, acme.tenant.account().to_string());
    let other = PurgeDeadLettersRequest { filter: None, ..wanted("monday") };
    let reused = purge(&acme, other).await.unwrap_err();
    assert_eq!(summary(&reused), (Code::AlreadyExists, "REQUEST_ID_REUSED".to_owned()));
    assert_ne!(purge(&acme, wanted("")).await.unwrap().id, begun.id);

    let mut letters = acme.dead_letters.clone();
    let listed = answer(letters.list_redrives(ListRedrivesRequest::default())).await.unwrap();
    assert_eq!((listed.redrives.len(), listed.next_page_token.as_str()), (2, ""));
    let got = answer(letters.get_redrive(GetRedriveRequest { id: begun.id.clone() })).await.unwrap();
    assert_eq!(got.redrive.as_ref(), Some(&begun));
    let cancelled = answer(letters.cancel_redrive(CancelRedriveRequest { id: begun.id.clone() })).await;
    assert_eq!(cancelled.unwrap().redrive, Some(begun.clone()), "a finished purge is unchanged");

    let mut foreign = node.caller("other").await.dead_letters;
    for refused in [
        answer(foreign.get_redrive(GetRedriveRequest { id: begun.id.clone() })).await.map(drop),
        answer(foreign.cancel_redrive(CancelRedriveRequest { id: begun.id.clone() })).await.map(drop),
    ] {
        assert_eq!(summary(&refused.unwrap_err()).1, "REDRIVE_UNKNOWN");
    }
    let mut logs = super::activity::logs(&node, &acme);
    let request = ListAuditRecordsRequest { name: begun.id, ..Default::default() };
    let records = answer(logs.list_audit_records(request)).await.unwrap().records;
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
    let unknown = answer(acme.dead_letters.clone().redrive_dead_letters(request)).await.unwrap_err();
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
        let refused = purge(&acme, PurgeDeadLettersRequest { filter: Some(filter), ..wanted("") }).await;
        assert_eq!(fields(&refused.unwrap_err()), [field]);
    }
    for id in ["x".repeat(65), "a b".to_owned()] {
        let refused = purge(&acme, PurgeDeadLettersRequest { request_id: id, ..wanted("") }).await;
        assert_eq!(fields(&refused.unwrap_err()), ["request_id"]);
    }
}
