//! `fanfare.v1.SubscriptionService`.

use fanfare_control::{
    DeletedSubscription, Resource, Selector, SelectorVersion, SubscriptionSettings, SubscriptionStatus,
};
use fanfare_model::{SubscribedType, Subscription};
use fanfare_proto::v1::{self, selector::Version};
use tonic::{Request, Response, Status};

use super::{ControlServices, Update, open, present, required, stats};
use crate::{
    grpc::{position::start_from_api, time::to_api},
    page::PagedList,
    problem::Problem,
};

#[tonic::async_trait]
impl v1::subscription_service_server::SubscriptionService for ControlServices {
    async fn create_subscription(
        &self,
        request: Request<v1::CreateSubscriptionRequest>,
    ) -> Result<Response<v1::CreateSubscriptionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let mut given = required("subscription", request.subscription)?;
        let start = start_from_api(given.start.take())?;
        let created = control.create_subscription(tenant, settings(given), start).await;
        let subscription = Some(to_message(&created.map_err(Problem::from)?));
        Ok(Response::new(v1::CreateSubscriptionResponse { subscription }))
    }

    async fn get_subscription(
        &self,
        request: Request<v1::GetSubscriptionRequest>,
    ) -> Result<Response<v1::GetSubscriptionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let subscription = self.control.subscription(tenant, &request.id).map_err(Problem::from)?;
        Ok(Response::new(v1::GetSubscriptionResponse { subscription: Some(to_message(&subscription)) }))
    }

    async fn list_subscriptions(
        &self,
        request: Request<v1::ListSubscriptionsRequest>,
    ) -> Result<Response<v1::ListSubscriptionsResponse>, Status> {
        let (tenant, v1::ListSubscriptionsRequest { page_size, page_token }) = open(request)?;
        let list = PagedList::new("subscriptions");
        let page = list.request(page_size, &page_token)?;
        let listed = self.control.list_subscriptions(tenant, &page).map_err(Problem::from)?;
        Ok(Response::new(v1::ListSubscriptionsResponse {
            subscriptions: listed.items.iter().map(to_message).collect(),
            next_page_token: list.token(listed.next),
        }))
    }

    async fn update_subscription(
        &self,
        request: Request<v1::UpdateSubscriptionRequest>,
    ) -> Result<Response<v1::UpdateSubscriptionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let update = Update::new("subscription", request.subscription, request.update_mask)?;
        let id = self.control.subscription_id(tenant, "id", &request.id).map_err(Problem::from)?.to_string();
        update.check_id(&update.given.id, &id)?;
        let change = |stored: &Subscription| {
            let settings = settings(update.apply(&stored_message(stored))?);
            Ok(SubscriptionSettings { drains_old_sink: request.drain_old_sink, ..settings })
        };
        let updated = self.control.update_subscription(tenant, &id, &update.given.etag, change).await;
        let subscription = Some(to_message(&updated.map_err(Problem::from)?));
        Ok(Response::new(v1::UpdateSubscriptionResponse { subscription }))
    }

    async fn delete_subscription(
        &self,
        request: Request<v1::DeleteSubscriptionRequest>,
    ) -> Result<Response<v1::DeleteSubscriptionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let v1::DeleteSubscriptionRequest { id, etag } = request;
        let deleted = self.control.delete_subscription(tenant, &id, &etag).await;
        let DeletedSubscription { cancelled, reconciling } = deleted.map_err(Problem::from)?;
        Ok(Response::new(v1::DeleteSubscriptionResponse { reconciling, cancelled }))
    }

    async fn pause_subscription(
        &self,
        request: Request<v1::PauseSubscriptionRequest>,
    ) -> Result<Response<v1::PauseSubscriptionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let paused = control.set_paused(tenant, &request.id, &request.etag, true).await;
        let subscription = Some(to_message(&paused.map_err(Problem::from)?));
        Ok(Response::new(v1::PauseSubscriptionResponse { subscription }))
    }

    async fn resume_subscription(
        &self,
        request: Request<v1::ResumeSubscriptionRequest>,
    ) -> Result<Response<v1::ResumeSubscriptionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let resumed = control.set_paused(tenant, &request.id, &request.etag, false).await;
        let subscription = Some(to_message(&resumed.map_err(Problem::from)?));
        Ok(Response::new(v1::ResumeSubscriptionResponse { subscription }))
    }

    async fn seek_subscription(
        &self,
        request: Request<v1::SeekSubscriptionRequest>,
    ) -> Result<Response<v1::SeekSubscriptionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let v1::SeekSubscriptionRequest { id, start, etag, discard_pending, .. } = request;
        let start = start_from_api(Some(required("start", start)?))?;
        let sought = control.seek_subscription(tenant, &id, start, &etag, discard_pending).await;
        let subscription = Some(to_message(&sought.map_err(Problem::from)?));
        Ok(Response::new(v1::SeekSubscriptionResponse { subscription }))
    }

    async fn get_subscription_stats(
        &self,
        request: Request<v1::GetSubscriptionStatsRequest>,
    ) -> Result<Response<v1::GetSubscriptionStatsResponse>, Status> {
        let (tenant, request) = open(request)?;
        let stats = Some(stats::get(&self.control, tenant, &request.id).await?);
        Ok(Response::new(v1::GetSubscriptionStatsResponse { stats }))
    }

    async fn list_subscription_stats(
        &self,
        request: Request<v1::ListSubscriptionStatsRequest>,
    ) -> Result<Response<v1::ListSubscriptionStatsResponse>, Status> {
        let (tenant, request) = open(request)?;
        Ok(Response::new(stats::list(&self.control, tenant, &request).await?))
    }
}

fn settings(subscription: v1::Subscription) -> SubscriptionSettings {
    let selector = |selector: v1::Selector| Selector {
        event_type: selector.r#type,
        version: match selector.version {
            Some(Version::SchemaVersion(version)) => SelectorVersion::Pinned(version),
            Some(Version::AsPublished(())) | None => SelectorVersion::AsPublished,
        },
    };
    SubscriptionSettings {
        name: present(subscription.name),
        description: subscription.description,
        sink_id: subscription.sink_id,
        includes_subaccounts: subscription.receive_events_from_subaccounts,
        selectors: subscription.selectors.into_iter().map(selector).collect(),
        drains_old_sink: false,
    }
}

fn to_message(status: &SubscriptionStatus) -> v1::Subscription {
    v1::Subscription { reconciling: status.reconciling, ..stored_message(&status.subscription) }
}

fn stored_message(subscription: &Subscription) -> v1::Subscription {
    let selector = |chosen: &SubscribedType| v1::Selector {
        r#type: chosen.event_type.clone(),
        version: Some(chosen.schema_version.map_or(Version::AsPublished(()), Version::SchemaVersion)),
    };
    v1::Subscription {
        id: subscription.id.to_string(),
        name: subscription.name.clone().unwrap_or_default(),
        description: subscription.description.clone(),
        sink_id: subscription.sink.to_string(),
        selectors: subscription.types.iter().map(selector).collect(),
        paused: subscription.paused,
        receive_events_from_subaccounts: subscription.includes_subaccounts,
        create_time: Some(to_api(subscription.created)),
        update_time: Some(to_api(subscription.updated)),
        etag: subscription.etag(),
        account_id: subscription.account.to_string(),
        reconciling: false,
        start: None,
    }
}
