//! `fanfare.v1.ApiKeyService`.

use fanfare_control::{ApiKey, ApiKeySettings, CreatedApiKey, Resource, Role};
use fanfare_proto::v1;
use tonic::{Request, Response, Status};

use super::{ControlServices, open, required};
use crate::{
    grpc::time::{duration_from_api, from_api, to_api},
    page::PagedList,
    problem::Problem,
};

#[tonic::async_trait]
impl v1::api_key_service_server::ApiKeyService for ControlServices {
    async fn create_api_key(
        &self,
        request: Request<v1::CreateApiKeyRequest>,
    ) -> Result<Response<v1::CreateApiKeyResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let given = required("api_key", request.api_key)?;
        let account_id = given.account_id.clone();
        let created = control.create_api_key(tenant, &account_id, settings(given)?).await;
        let created = created.map_err(Problem::from)?;
        let (api_key, secret) = (Some(to_message(&created.key)), secret(&created));
        Ok(Response::new(v1::CreateApiKeyResponse { api_key, secret }))
    }

    async fn get_api_key(
        &self,
        request: Request<v1::GetApiKeyRequest>,
    ) -> Result<Response<v1::GetApiKeyResponse>, Status> {
        let (tenant, request) = open(request)?;
        let key = self.control.api_key(tenant, &request.id).map_err(Problem::from)?;
        Ok(Response::new(v1::GetApiKeyResponse { api_key: Some(to_message(&key)) }))
    }

    async fn list_api_keys(
        &self,
        request: Request<v1::ListApiKeysRequest>,
    ) -> Result<Response<v1::ListApiKeysResponse>, Status> {
        let (tenant, v1::ListApiKeysRequest { account_id, page_size, page_token }) = open(request)?;
        let list = PagedList::filtered("api keys", &account_id);
        let page = list.request(page_size, &page_token)?;
        let listed = self.control.list_api_keys(tenant, &account_id, &page).map_err(Problem::from)?;
        Ok(Response::new(v1::ListApiKeysResponse {
            api_keys: listed.items.iter().map(|key| to_message(key)).collect(),
            next_page_token: list.token(listed.next),
        }))
    }

    async fn rotate_api_key(
        &self,
        request: Request<v1::RotateApiKeyRequest>,
    ) -> Result<Response<v1::RotateApiKeyResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let v1::RotateApiKeyRequest { id, expire_after, etag, .. } = request;
        let overlap_ms = expire_after.map(|after| duration_from_api("expire_after", after)).transpose()?;
        let rotated = control.rotate_api_key(tenant, &id, overlap_ms, &etag).await.map_err(Problem::from)?;
        let (api_key, secret) = (Some(to_message(&rotated.key)), secret(&rotated));
        Ok(Response::new(v1::RotateApiKeyResponse { api_key, secret }))
    }

    async fn revoke_api_key(
        &self,
        request: Request<v1::RevokeApiKeyRequest>,
    ) -> Result<Response<v1::RevokeApiKeyResponse>, Status> {
        let (tenant, v1::RevokeApiKeyRequest { id, etag }) = open(request)?;
        let revoked = self.control.revoke_api_key(tenant, &id, &etag).await.map_err(Problem::from)?;
        Ok(Response::new(v1::RevokeApiKeyResponse { api_key: Some(to_message(&revoked)) }))
    }
}

fn settings(key: v1::ApiKey) -> Result<ApiKeySettings, Problem> {
    let role = match key.role() {
        v1::Role::Operator => Role::Operator,
        v1::Role::Admin => Role::Admin,
        v1::Role::Publisher => Role::Publisher,
        v1::Role::Reader => Role::Reader,
        v1::Role::Unspecified => {
            return Err(Problem::field("api_key.role", "is required: operator, admin, publisher or reader"));
        }
    };
    let expires = key.expire_time.map(|time| from_api("api_key.expire_time", time)).transpose()?;
    let v1::ApiKey { description, signs_webhooks, .. } = key;
    Ok(ApiKeySettings { description, role, expires, signs_webhooks })
}

fn secret(created: &CreatedApiKey) -> String {
    created.secret.as_ref().map(|secret| secret.expose().to_owned()).unwrap_or_default()
}

fn to_message(key: &ApiKey) -> v1::ApiKey {
    let role = match key.role {
        Role::Operator => v1::Role::Operator,
        Role::Admin => v1::Role::Admin,
        Role::Publisher => v1::Role::Publisher,
        Role::Reader => v1::Role::Reader,
    };
    v1::ApiKey {
        id: key.id.to_string(),
        description: key.description.clone(),
        role: role.into(),
        expire_time: key.expires.map(to_api),
        create_time: Some(to_api(key.created)),
        revoke_time: key.revoked.map(to_api),
        successor_id: key.successor.map(|id| id.to_string()).unwrap_or_default(),
        etag: key.etag(),
        account_id: key.account.to_string(),
        signs_webhooks: key.signing_secret.is_some(),
    }
}
