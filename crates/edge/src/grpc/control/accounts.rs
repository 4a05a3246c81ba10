//! `fanfare.v1.AccountService`.

use fanfare_control::{Account, AccountLimits, LimitSettings, LimitsView, OwnLimits};
use fanfare_proto::v1;
use tonic::{Request, Response, Status};

use super::{ControlServices, Update, open, required};
use crate::{grpc::time::to_api, page::PagedList, problem::Problem};

#[tonic::async_trait]
impl v1::account_service_server::AccountService for ControlServices {
    async fn create_account(
        &self,
        request: Request<v1::CreateAccountRequest>,
    ) -> Result<Response<v1::CreateAccountResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let given = required("account", request.account)?;
        let created =
            control.create_account(tenant, &given.name, &given.parent_id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::CreateAccountResponse { account: Some(to_message(&created)) }))
    }

    async fn delete_account(
        &self,
        request: Request<v1::DeleteAccountRequest>,
    ) -> Result<Response<v1::DeleteAccountResponse>, Status> {
        let (tenant, v1::DeleteAccountRequest { id, discard_pending, dry_run }) = open(request)?;
        if dry_run {
            let contents = self.control.account_contents(tenant, &id).await.map_err(Problem::from)?;
            let contents = Some(v1::AccountContents {
                sinks: contents.sinks as u64,
                subscriptions: contents.subscriptions as u64,
                pending_events: contents.pending_events,
            });
            return Ok(Response::new(v1::DeleteAccountResponse { contents }));
        }
        self.control.delete_account(tenant, &id, discard_pending).await.map_err(Problem::from)?;
        Ok(Response::new(v1::DeleteAccountResponse { contents: None }))
    }

    async fn get_account(
        &self,
        request: Request<v1::GetAccountRequest>,
    ) -> Result<Response<v1::GetAccountResponse>, Status> {
        let (tenant, request) = open(request)?;
        let account = self.control.find_account(tenant, &request.id).map_err(Problem::from)?;
        Ok(Response::new(v1::GetAccountResponse { account: Some(to_message(&account)) }))
    }

    async fn list_accounts(
        &self,
        request: Request<v1::ListAccountsRequest>,
    ) -> Result<Response<v1::ListAccountsResponse>, Status> {
        let (tenant, v1::ListAccountsRequest { page_size, page_token }) = open(request)?;
        let list = PagedList::new("accounts");
        let listed = self.control.list_accounts(tenant, &list.request(page_size, &page_token)?);
        Ok(Response::new(v1::ListAccountsResponse {
            accounts: listed.items.iter().map(to_message).collect(),
            next_page_token: list.token(listed.next),
        }))
    }

    async fn get_account_limits(
        &self,
        request: Request<v1::GetAccountLimitsRequest>,
    ) -> Result<Response<v1::GetAccountLimitsResponse>, Status> {
        let (tenant, request) = open(request)?;
        let found = self.control.account_limits(tenant, &request.account_id);
        let v1::LimitSettings { limits, own, family } = settings_message(found.map_err(Problem::from)?);
        Ok(Response::new(v1::GetAccountLimitsResponse { limits, own, family }))
    }

    async fn update_account_limits(
        &self,
        request: Request<v1::UpdateAccountLimitsRequest>,
    ) -> Result<Response<v1::UpdateAccountLimitsResponse>, Status> {
        let (tenant, v1::UpdateAccountLimitsRequest { account_id, settings, update_mask }) = open(request)?;
        let update = Update::new("settings", settings, update_mask)?;
        let change = |stored: LimitsView| {
            let merged = update.apply(&settings_message(stored))?;
            let [own, family] =
                [merged.own, merged.family].map(|limits| own_limits(limits.unwrap_or_default()));
            Ok(LimitSettings { own, family })
        };
        let updated = self.control.update_account_limits(tenant, &account_id, change).await;
        let v1::LimitSettings { limits, own, family } = settings_message(updated.map_err(Problem::from)?);
        Ok(Response::new(v1::UpdateAccountLimitsResponse { limits, own, family }))
    }
}

fn settings_message(view: LimitsView) -> v1::LimitSettings {
    v1::LimitSettings {
        limits: Some(limits_message(view.limits.into())),
        own: Some(limits_message(view.own)),
        family: (!view.family.is_empty()).then(|| limits_message(view.family)),
    }
}

fn own_limits(limits: v1::AccountLimits) -> OwnLimits {
    OwnLimits {
        sinks_max: limits.sinks_max,
        subscriptions_max: limits.subscriptions_max,
        event_types_max: limits.event_types_max,
        schemas_max: limits.schemas_max,
        schema_documents_bytes_max: limits.schema_documents_bytes_max,
        events_per_second_max: limits.events_per_second_max,
        bytes_per_second_max: limits.bytes_per_second_max,
        retained_bytes_max: limits.retained_bytes_max,
        subaccounts_max: limits.subaccounts_max,
    }
}

fn limits_message(limits: OwnLimits) -> v1::AccountLimits {
    let is_limit = |limit: &u64| *limit != AccountLimits::UNLIMITED;
    v1::AccountLimits {
        sinks_max: limits.sinks_max,
        subscriptions_max: limits.subscriptions_max,
        event_types_max: limits.event_types_max,
        schemas_max: limits.schemas_max,
        schema_documents_bytes_max: limits.schema_documents_bytes_max,
        events_per_second_max: limits.events_per_second_max.filter(is_limit),
        bytes_per_second_max: limits.bytes_per_second_max.filter(is_limit),
        retained_bytes_max: limits.retained_bytes_max.filter(is_limit),
        subaccounts_max: limits.subaccounts_max,
    }
}

fn to_message(account: &Account) -> v1::Account {
    v1::Account {
        id: account.id.to_string(),
        name: account.name.clone(),
        create_time: Some(to_api(account.created)),
        parent_id: account.parent.map(|id| id.to_string()).unwrap_or_default(),
    }
}
