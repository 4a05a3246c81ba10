//! `fanfare.v1.ReaderService`, written by hand so that stored events are sent without being decoded.

use std::collections::BTreeSet;

use fanfare_api::cloud_event::{ID_BYTES_MAX, SOURCE_BYTES_MAX};
use fanfare_ingest::{EventPage, EventReader, ReadQuery, StoredEvent};
use fanfare_proto::v1::{GetEventRequest, ReadEventsRequest};
use futures_util::{Stream, stream};
use tonic::{
    Request, Response, Status,
    codegen::{Body, StdError, http},
    server::Grpc,
};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::{
    position,
    raw_service::{RawMethods, ResponseFuture},
    time, wire,
};
use crate::{
    auth::{StreamCaller, stream_caller, tenant},
    problem::{Condition, Problem},
};

#[derive(Clone)]
pub(super) struct Reader {
    events: EventReader,
}

impl Reader {
    pub(super) fn new(events: EventReader) -> Self {
        Self { events }
    }

    async fn read_events(
        self,
        request: Request<ReadEventsRequest>,
    ) -> Result<Response<impl Stream<Item = Result<wire::ReadEventsResponse, Status>>>, Status> {
        let StreamCaller { tenant, key_end } = stream_caller(&request)?;
        let query = query(request.into_inner())?;
        let pages = self.events.open(tenant, query).await.map_err(Problem::from)?;
        // The stream owns the pages, so the read counts against its limits until the connection has consumed them.
        let responses = stream::unfold(Some((pages, key_end)), async |open| {
            let (mut pages, mut key_end) = open?;
            let page = tokio::select! {
                biased;
                key_ended = &mut key_end => return Some((Err(key_ended.into()), None)),
                page = pages.next() => page?,
            };
            let page = page.map(response).map_err(|rejection| Problem::from(rejection).into());
            Some((page, Some((pages, key_end))))
        });
        Ok(Response::new(responses))
    }

    async fn get_event(
        self,
        request: Request<GetEventRequest>,
    ) -> Result<Response<wire::GetEventResponse>, Status> {
        let tenant = tenant(&request)?;
        let GetEventRequest { id, source } = request.into_inner();
        for (field, value) in [("id", &id), ("source", &source)] {
            if value.is_empty() {
                let message = format!("{field} is required: an event is identified by its source and id");
                return Err(Problem::request(Condition::RequestInvalid, field, message).into());
            }
        }
        for (field, value, bytes_max) in [("id", &id, ID_BYTES_MAX), ("source", &source, SOURCE_BYTES_MAX)] {
            if value.len() > bytes_max {
                let message = format!(
                    "{field} is {} bytes long, but an event's {field} is limited to {bytes_max} bytes",
                    value.len()
                );
                return Err(Problem::request(Condition::RequestInvalid, field, message).into());
            }
        }
        let newest = self.events.find(tenant, &source, &id).await.map_err(Problem::from)?;
        let Some((partition, event)) = newest else {
            let message = format!(
                "no event with source {source:?} and id {id:?} was found: check both values, and note that \
                     events are deleted after the retention period"
            );
            return Err(Problem::new(Condition::Unknown { kind: "event" }, message).into());
        };
        Ok(Response::new(wire::GetEventResponse { event: Some(stored(partition, event)) }))
    }
}

impl RawMethods for Reader {
    const NAME: &'static str = "fanfare.v1.ReaderService";

    fn handle<B>(self, method: &str, request: http::Request<B>) -> Option<ResponseFuture>
    where
        B: Body + Send + 'static,
        B::Error: Into<StdError> + Send + 'static,
    {
        Some(match method {
            "ReadEvents" => Box::pin(async move {
                let method = service_fn(move |request| self.clone().read_events(request));
                Grpc::new(ProstCodec::default()).server_streaming(method, request).await
            }),
            "GetEvent" => Box::pin(async move {
                let method = service_fn(move |request| self.clone().get_event(request));
                Grpc::new(ProstCodec::default()).unary(method, request).await
            }),
            _ => return None,
        })
    }
}

fn query(request: ReadEventsRequest) -> Result<ReadQuery, Problem> {
    let query = ReadQuery {
        partition: request.partition,
        start: position::start_from_api(request.start)?,
        follow: request.follow,
        types: BTreeSet::from_iter(request.types),
        limit: (request.limit > 0).then_some(request.limit),
    };
    query.check_types("types")?;
    Ok(query)
}

fn response(page: EventPage) -> wire::ReadEventsResponse {
    wire::ReadEventsResponse {
        events: page.events.into_iter().map(|event| stored(page.partition, event)).collect(),
        next_positions: page
            .next
            .into_iter()
            .map(|(partition, next)| position::to_api(partition, next))
            .collect(),
    }
}

fn stored(partition: u16, event: StoredEvent) -> wire::StoredEvent {
    wire::StoredEvent {
        position: Some(position::to_api(partition, event.offset)),
        append_time: Some(time::to_api(event.append_time)),
        event: event.bytes,
    }
}
