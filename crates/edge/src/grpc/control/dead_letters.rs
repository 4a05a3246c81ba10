//! `fanfare.v1.DeadLetterService`.

use fanfare_control::{Control, DeadLetter, DeadLetterOrder, DeadLetterSettings, RedriveKind, Tenant};
use fanfare_model::EventIdHash;
use fanfare_proto::{cloudevents::v1::CloudEvent, v1};
use prost::Message;
use tonic::{Request, Response, Status};

use super::{ControlServices, known, open, present, redrives};
use crate::{
    grpc::{position, time::to_api},
    page::PagedList,
    problem::Problem,
};

#[tonic::async_trait]
impl v1::dead_letter_service_server::DeadLetterService for ControlServices {
    async fn list_dead_letters(
        &self,
        request: Request<v1::ListDeadLettersRequest>,
    ) -> Result<Response<v1::ListDeadLettersResponse>, Status> {
        let (tenant, request) = open(request)?;
        Ok(Response::new(list(&self.control, tenant, request).await?))
    }

    async fn get_dead_letter(
        &self,
        request: Request<v1::GetDeadLetterRequest>,
    ) -> Result<Response<v1::GetDeadLetterResponse>, Status> {
        let (tenant, request) = open(request)?;
        let dead_letter = self.control.dead_letter(tenant, &request.id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::GetDeadLetterResponse { dead_letter: Some(to_message(dead_letter)) }))
    }

    async fn redrive_dead_letters(
        &self,
        request: Request<v1::RedriveDeadLettersRequest>,
    ) -> Result<Response<v1::RedriveDeadLettersResponse>, Status> {
        let (tenant, request) = open(request)?;
        let v1::RedriveDeadLettersRequest { subscription_id, filter, request_id } = request;
        let wanted = redrives::request(subscription_id, RedriveKind::Deliver, filter, request_id)?;
        let begun = self.control.start_redrive(tenant, wanted).await.map_err(Problem::from)?;
        Ok(Response::new(v1::RedriveDeadLettersResponse { redrive: Some(redrives::message(&begun)) }))
    }

    async fn purge_dead_letters(
        &self,
        request: Request<v1::PurgeDeadLettersRequest>,
    ) -> Result<Response<v1::PurgeDeadLettersResponse>, Status> {
        let (tenant, request) = open(request)?;
        let v1::PurgeDeadLettersRequest { subscription_id, filter, request_id } = request;
        let wanted = redrives::request(subscription_id, RedriveKind::Purge, filter, request_id)?;
        let begun = self.control.start_redrive(tenant, wanted).await.map_err(Problem::from)?;
        Ok(Response::new(v1::PurgeDeadLettersResponse { redrive: Some(redrives::message(&begun)) }))
    }

    async fn get_redrive(
        &self,
        request: Request<v1::GetRedriveRequest>,
    ) -> Result<Response<v1::GetRedriveResponse>, Status> {
        let (tenant, request) = open(request)?;
        let redrive = self.control.redrive(tenant, &request.id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::GetRedriveResponse { redrive: Some(redrives::message(&redrive)) }))
    }

    async fn list_redrives(
        &self,
        request: Request<v1::ListRedrivesRequest>,
    ) -> Result<Response<v1::ListRedrivesResponse>, Status> {
        let (tenant, request) = open(request)?;
        Ok(Response::new(redrives::list(&self.control, tenant, request).await?))
    }

    async fn cancel_redrive(
        &self,
        request: Request<v1::CancelRedriveRequest>,
    ) -> Result<Response<v1::CancelRedriveResponse>, Status> {
        let (tenant, request) = open(request)?;
        let redrive = self.control.cancel_redrive(tenant, &request.id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::CancelRedriveResponse { redrive: Some(redrives::message(&redrive)) }))
    }
}

async fn list(
    control: &Control,
    tenant: Tenant,
    request: v1::ListDeadLettersRequest,
) -> Result<v1::ListDeadLettersResponse, Problem> {
    let v1::ListDeadLettersRequest { subscription_id, page_size, page_token, filter, order, view } = request;
    let newest_first = known::<v1::DeadLetterOrder>("order", order)? == v1::DeadLetterOrder::NewestFirst;
    let is_full = known::<v1::DeadLetterView>("view", view)? == v1::DeadLetterView::Full;
    // A token is valid only for the same arguments.
    let filter = filter.unwrap_or_default();
    let arguments = EventIdHash::of(&subscription_id, &format!("{newest_first} {filter:?}"));
    let list = PagedList::filtered("dead_letters", &format!("{:032x}", arguments.0));
    let page = list.request(page_size, &page_token)?;
    let wanted = DeadLetterSettings {
        subscription_id: present(subscription_id),
        filter: redrives::filter_settings(filter)?,
        order: if newest_first { DeadLetterOrder::NewestFirst } else { DeadLetterOrder::OldestFirst },
    };
    let listed = control.list_dead_letters(tenant, wanted, page).await?;
    let mut dead_letters: Vec<_> = listed.items.into_iter().map(to_message).collect();
    if !is_full {
        let stored = dead_letters.iter_mut().filter_map(|dead_letter| dead_letter.event.as_mut());
        stored.filter_map(|stored| stored.event.as_mut()).for_each(|event| event.data = None);
    }
    Ok(v1::ListDeadLettersResponse { dead_letters, next_page_token: list.token(listed.next) })
}

fn to_message(dead_letter: DeadLetter) -> v1::DeadLetter {
    v1::DeadLetter {
        id: dead_letter.id,
        subscription_id: dead_letter.subscription.to_string(),
        reason: dead_letter.reason.to_owned(),
        detail: dead_letter.detail,
        attempts: dead_letter.attempts,
        time: Some(to_api(dead_letter.time)),
        event: Some(v1::StoredEvent {
            position: Some(position::to_api(dead_letter.partition, dead_letter.offset)),
            append_time: Some(to_api(dead_letter.append_time)),
            // The event was valid when it was published. If it no longer decodes, omit it.
            event: CloudEvent::decode(dead_letter.event).ok(),
        }),
    }
}
