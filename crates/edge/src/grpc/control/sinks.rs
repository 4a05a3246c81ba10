//! `fanfare.v1.SinkService`.

use fanfare_control::{Control, Resource, Reveal, SinkSettings, redacted};
use fanfare_model::{DeliveryProfile, DeliverySettings, Sink};
use fanfare_proto::v1;
use tonic::{Request, Response, Status};

use super::{ControlServices, Update, known, open, present, required};
use crate::{
    grpc::time::{duration_from_api, duration_ms, duration_to_api, to_api},
    page::PagedList,
    problem::Problem,
    test_event,
};

#[tonic::async_trait]
impl v1::sink_service_server::SinkService for ControlServices {
    async fn create_sink(
        &self,
        request: Request<v1::CreateSinkRequest>,
    ) -> Result<Response<v1::CreateSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let given = required("sink", request.sink)?;
        let created = control.create_sink(tenant, settings(given)?).await.map_err(Problem::from)?;
        Ok(Response::new(v1::CreateSinkResponse { sink: Some(with_generated_secrets(&control, &created)) }))
    }

    async fn get_sink(
        &self,
        request: Request<v1::GetSinkRequest>,
    ) -> Result<Response<v1::GetSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let sink = self.control.sink(tenant, &request.id).map_err(Problem::from)?;
        Ok(Response::new(v1::GetSinkResponse { sink: Some(to_message(&sink)) }))
    }

    async fn list_sinks(
        &self,
        request: Request<v1::ListSinksRequest>,
    ) -> Result<Response<v1::ListSinksResponse>, Status> {
        let (tenant, v1::ListSinksRequest { page_size, page_token }) = open(request)?;
        let list = PagedList::new("sinks");
        let page = list.request(page_size, &page_token)?;
        let listed = self.control.list_sinks(tenant, &page).map_err(Problem::from)?;
        Ok(Response::new(v1::ListSinksResponse {
            sinks: listed.items.iter().map(|sink| to_message(sink)).collect(),
            next_page_token: list.token(listed.next),
        }))
    }

    async fn update_sink(
        &self,
        request: Request<v1::UpdateSinkRequest>,
    ) -> Result<Response<v1::UpdateSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let update = Update::new("sink", request.sink, request.update_mask)?;
        let id = self.control.sink_id(tenant, "id", &request.id).map_err(Problem::from)?.to_string();
        let given = &update.given;
        update.check_id(&given.id, &id)?;
        settings(given.clone())?;
        let change = |stored: &Sink, current: SinkSettings| {
            let merged = update.apply(&v1::Sink { kind: current.kind, ..to_message(stored) })?;
            Ok(settings(merged).expect("both the stored and the given values are valid"))
        };
        let updated = self.control.update_sink(tenant, &id, &given.etag, change).await;
        Ok(Response::new(v1::UpdateSinkResponse {
            sink: Some(to_message(&*updated.map_err(Problem::from)?)),
        }))
    }

    async fn delete_sink(
        &self,
        request: Request<v1::DeleteSinkRequest>,
    ) -> Result<Response<v1::DeleteSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let v1::DeleteSinkRequest { id, etag } = request;
        self.control.delete_sink(tenant, &id, &etag).await.map_err(Problem::from)?;
        Ok(Response::new(v1::DeleteSinkResponse {}))
    }

    async fn rotate_sink_secret(
        &self,
        request: Request<v1::RotateSinkSecretRequest>,
    ) -> Result<Response<v1::RotateSinkSecretResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let v1::RotateSinkSecretRequest { id, expire_after, etag, .. } = request;
        let overlap_ms = expire_after.map(|after| duration_from_api("expire_after", after)).transpose()?;
        let rotated = control.rotate_sink_secret(tenant, &id, overlap_ms, &etag).await;
        let sink = Some(with_generated_secrets(&control, &*rotated.map_err(Problem::from)?));
        Ok(Response::new(v1::RotateSinkSecretResponse { sink }))
    }

    async fn test_sink(
        &self,
        request: Request<v1::TestSinkRequest>,
    ) -> Result<Response<v1::TestSinkResponse>, Status> {
        let (tenant, v1::TestSinkRequest { id }) = open(request)?;
        test_event::send(&self.control, tenant, &id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::TestSinkResponse {}))
    }
}

/// Converts a sink message to settings. A zero count or an empty name means unset, but a zero duration does not.
fn settings(sink: v1::Sink) -> Result<SinkSettings, Problem> {
    let delivery = sink.delivery.unwrap_or_default();
    let count = |given: u32| Some(given).filter(|given| *given > 0);
    let delivery = DeliverySettings {
        concurrency_max: count(delivery.concurrency_max),
        requests_per_second_max: count(delivery.requests_per_second_max),
        retry_initial_ms: duration_ms("sink.delivery.retry_initial", delivery.retry_initial)?,
        retry_max_ms: duration_ms("sink.delivery.retry_max", delivery.retry_max)?,
        attempts_max: count(delivery.attempts_max),
        timeout_ms: duration_ms("sink.delivery.timeout", delivery.timeout)?,
        profile: match known("sink.delivery.profile", delivery.profile)? {
            v1::DeliveryProfile::Unspecified | v1::DeliveryProfile::Standard => DeliveryProfile::Standard,
            v1::DeliveryProfile::Twilio => DeliveryProfile::Twilio,
        },
    };
    Ok(SinkSettings { name: present(sink.name), description: sink.description, kind: sink.kind, delivery })
}

fn with_generated_secrets(control: &Control, sink: &Sink) -> v1::Sink {
    v1::Sink { kind: redacted(&sink.config, control.revealable_secrets(sink)), ..to_message(sink) }
}

fn to_message(sink: &Sink) -> v1::Sink {
    v1::Sink {
        id: sink.id.to_string(),
        name: sink.name.clone().unwrap_or_default(),
        description: sink.description.clone(),
        kind: redacted(&sink.config, Reveal::Nothing),
        create_time: Some(to_api(sink.created)),
        update_time: Some(to_api(sink.updated)),
        etag: sink.etag(),
        account_id: sink.account.to_string(),
        delivery: Some(v1::DeliverySettings {
            concurrency_max: sink.delivery.concurrency_max.unwrap_or(0),
            requests_per_second_max: sink.delivery.requests_per_second_max.unwrap_or(0),
            retry_initial: sink.delivery.retry_initial_ms.map(duration_to_api),
            retry_max: sink.delivery.retry_max_ms.map(duration_to_api),
            attempts_max: sink.delivery.attempts_max.unwrap_or(0),
            profile: match sink.delivery.profile {
                DeliveryProfile::Standard => v1::DeliveryProfile::Standard.into(),
                DeliveryProfile::Twilio => v1::DeliveryProfile::Twilio.into(),
            },
            timeout: sink.delivery.timeout().try_into().ok(),
        }),
    }
}
