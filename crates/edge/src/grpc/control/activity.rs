//! `fanfare.v1.ActivityService`.

use std::{fmt::Debug, mem::take, time::Duration};

use fanfare_control::{
    ActivityRequest, AttemptOutcome, AttemptRecord, AuditRecord, Control, ErrorRecord, EventStatus,
    ListRequest,
};
use fanfare_model::KeyHash;
use fanfare_proto::v1;
use tonic::{Request, Response, Status};

use super::{open, present};
use crate::{
    grpc::{
        position,
        time::{from_api, to_api},
    },
    page::PagedList,
    problem::Problem,
};

const OUTCOMES: [(AttemptOutcome, v1::AttemptOutcome); 5] = [
    (AttemptOutcome::Delivered, v1::AttemptOutcome::Delivered),
    (AttemptOutcome::Retry, v1::AttemptOutcome::Retry),
    (AttemptOutcome::Throttled, v1::AttemptOutcome::Throttled),
    (AttemptOutcome::Rejected, v1::AttemptOutcome::Rejected),
    (AttemptOutcome::SinkDown, v1::AttemptOutcome::SinkDown),
];

pub(crate) struct ActivityLogs(pub(crate) Control);

#[tonic::async_trait]
impl v1::activity_service_server::ActivityService for ActivityLogs {
    async fn list_attempts(
        &self,
        request: Request<v1::ListAttemptsRequest>,
    ) -> Result<Response<v1::ListAttemptsResponse>, Status> {
        let (tenant, mut request) = open(request)?;
        let (list, page) = paged(take(&mut request.page_size), &take(&mut request.page_token), &request)?;
        let route =
            self.0.route_filter(tenant, &request.subscription_id, &request.sink_id).map_err(Problem::from)?;
        let (outcomes, event_id) = (outcomes(&request.outcomes)?, present(request.event_id));
        let page = activity_request(request.times, page)?;
        let listed = self
            .0
            .list_attempts(tenant, page, route, event_id.as_deref(), &outcomes)
            .await
            .map_err(Problem::from)?;
        let attempts = listed.items.into_iter().map(attempt).collect();
        Ok(Response::new(v1::ListAttemptsResponse { attempts, next_page_token: list.token(listed.next) }))
    }

    async fn get_event_status(
        &self,
        request: Request<v1::GetEventStatusRequest>,
    ) -> Result<Response<v1::GetEventStatusResponse>, Status> {
        let (tenant, v1::GetEventStatusRequest { subscription_id, event_source, event_id }) = open(request)?;
        let status = self.0.event_status(tenant, &subscription_id, &event_source, &event_id).await;
        let status = match status.map_err(Problem::from)? {
            EventStatus::Unknown => v1::EventStatus::Unspecified,
            EventStatus::NotMatched => v1::EventStatus::NotMatched,
            EventStatus::Pending => v1::EventStatus::Pending,
            EventStatus::Delivered => v1::EventStatus::Delivered,
            EventStatus::DeadLettered => v1::EventStatus::DeadLettered,
        };
        Ok(Response::new(v1::GetEventStatusResponse { status: status.into() }))
    }

    async fn list_errors(
        &self,
        request: Request<v1::ListErrorsRequest>,
    ) -> Result<Response<v1::ListErrorsResponse>, Status> {
        let (tenant, mut request) = open(request)?;
        let (list, page) = paged(take(&mut request.page_size), &take(&mut request.page_token), &request)?;
        let route =
            self.0.route_filter(tenant, &request.subscription_id, &request.sink_id).map_err(Problem::from)?;
        let page = activity_request(request.times, page)?;
        let listed = self.0.list_errors(tenant, page, route).await.map_err(Problem::from)?;
        let errors = listed.items.into_iter().map(error).collect();
        Ok(Response::new(v1::ListErrorsResponse { errors, next_page_token: list.token(listed.next) }))
    }

    async fn list_audit_records(
        &self,
        request: Request<v1::ListAuditRecordsRequest>,
    ) -> Result<Response<v1::ListAuditRecordsResponse>, Status> {
        let (tenant, mut request) = open(request)?;
        let (list, page) = paged(take(&mut request.page_size), &take(&mut request.page_token), &request)?;
        let name = present(request.name);
        let page = activity_request(request.times, page)?;
        let listed = self.0.list_audit_records(tenant, page, name.as_deref()).await.map_err(Problem::from)?;
        let records = listed.items.into_iter().map(change).collect();
        Ok(Response::new(v1::ListAuditRecordsResponse { records, next_page_token: list.token(listed.next) }))
    }
}

fn activity_request(
    times: Option<v1::TimeRange>,
    page: ListRequest<u64>,
) -> Result<ActivityRequest, Problem> {
    let v1::TimeRange { start_time, end_time } = times.unwrap_or_default();
    let from = start_time.map(|time| from_api("times.start_time", time)).transpose()?;
    let before = end_time.map(|time| from_api("times.end_time", time)).transpose()?;
    Ok(ActivityRequest { from, before, page })
}

/// Parses the paging parameters. A token is valid only for the same method and arguments.
fn paged(size: u32, token: &str, arguments: &impl Debug) -> Result<(PagedList, ListRequest<u64>), Problem> {
    let list = PagedList::filtered("activity", &KeyHash::of(&format!("{arguments:?}")).0.to_string());
    list.request(size, token).map(|page| (list, page))
}

fn outcomes(numbers: &[i32]) -> Result<Vec<AttemptOutcome>, Problem> {
    let named = OUTCOMES.iter().filter(|(_, wire)| numbers.contains(&(*wire).into()));
    let named: Vec<_> = named.map(|(outcome, _)| *outcome).collect();
    if named.len() != numbers.len() {
        return Err(Problem::field("outcomes", "contains a duplicate or unknown outcome"));
    }
    Ok(named)
}

fn attempt(record: AttemptRecord) -> v1::Attempt {
    v1::Attempt {
        time: Some(to_api(record.time)),
        subscription_id: record.subscription.to_string(),
        sink_id: record.sink.to_string(),
        event_id: record.event.id,
        event_source: record.event.source,
        event_type: record.event.r#type,
        position: Some(position::to_api(record.event.partition, record.event.offset)),
        append_time: Some(to_api(record.event.append_time)),
        outcome: OUTCOMES
            .iter()
            .find(|(own, _)| *own == record.outcome)
            .map_or(0, |(_, wire)| (*wire).into()),
        duration: Duration::from_micros(record.duration_us).try_into().ok(),
        http_status: record.status.into(),
        failure: record.failure,
        response_body: record.response_body,
        omitted: record.omitted,
    }
}

fn error(record: ErrorRecord) -> v1::ErrorRecord {
    v1::ErrorRecord {
        time: Some(to_api(record.time)),
        subscription_id: record.subscription.to_string(),
        sink_id: record.sink.to_string(),
        code: record.code.number,
        warning: record.code.is_warning,
        message: record.message,
        count: record.count,
        first_time: Some(to_api(record.since)),
    }
}

fn change(record: AuditRecord) -> v1::AuditRecord {
    let [before, after] = [record.before, record.after]
        .map(|object| object.map(|object| object.to_string()).unwrap_or_default());
    v1::AuditRecord {
        time: Some(to_api(record.time)),
        key_id: record.actor.key.to_string(),
        key_account_id: record.actor.account.to_string(),
        account_id: record.account.to_string(),
        kind: record.kind,
        name: record.name,
        before,
        after,
        omitted: record.omitted,
    }
}
