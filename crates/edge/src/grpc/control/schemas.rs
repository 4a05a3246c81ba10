//! `fanfare.v1.SchemaService`.

use fanfare_control::{
    Compatibility, FieldViolation, NewSchema, Resource, Schema, SchemaSettings, Tenant, VersionedSchema,
    dataschema_uri,
};
use fanfare_proto::v1;
use tonic::{Request, Response, Status};

use super::{ControlServices, Update, open, required};
use crate::{grpc::time::to_api, page::PagedList, problem::Problem};

/// The maximum number of subscriptions listed in a response.
const SUBSCRIPTION_IDS_MAX: usize = 10_000;

#[tonic::async_trait]
impl v1::schema_service_server::SchemaService for ControlServices {
    async fn create_schema(
        &self,
        request: Request<v1::CreateSchemaRequest>,
    ) -> Result<Response<v1::CreateSchemaResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let given = required("schema", request.schema)?;
        let settings = settings(&given).map_err(Problem::from)?;
        let v1::Schema { id, document, .. } = given;
        let created = control.create_schema(tenant, NewSchema { id, settings, document }).await;
        let schema = Some(to_message(tenant, &*created.map_err(Problem::from)?));
        Ok(Response::new(v1::CreateSchemaResponse { schema }))
    }

    async fn create_schema_version(
        &self,
        request: Request<v1::CreateSchemaVersionRequest>,
    ) -> Result<Response<v1::CreateSchemaVersionResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let v1::CreateSchemaVersionRequest { schema_id, document, force, .. } = request;
        let created = control.create_schema_version(tenant, &schema_id, &document, force).await;
        let version = Some(with_document(&created.map_err(Problem::from)?));
        let pins = self.control.schema_pins(tenant, &schema_id).map_err(Problem::from)?;
        let subscription_ids = pins.keys().take(SUBSCRIPTION_IDS_MAX).map(ToString::to_string).collect();
        Ok(Response::new(v1::CreateSchemaVersionResponse { version, subscription_ids }))
    }

    async fn get_schema(
        &self,
        request: Request<v1::GetSchemaRequest>,
    ) -> Result<Response<v1::GetSchemaResponse>, Status> {
        let (tenant, request) = open(request)?;
        let schema = self.control.schema(tenant, &request.id).map_err(Problem::from)?;
        Ok(Response::new(v1::GetSchemaResponse { schema: Some(to_message(tenant, &schema)) }))
    }

    async fn get_schema_version(
        &self,
        request: Request<v1::GetSchemaVersionRequest>,
    ) -> Result<Response<v1::GetSchemaVersionResponse>, Status> {
        let (tenant, v1::GetSchemaVersionRequest { schema_id, version }) = open(request)?;
        let number = (version > 0).then_some(version);
        let version = self.control.schema_version(tenant, &schema_id, number).map_err(Problem::from)?;
        Ok(Response::new(v1::GetSchemaVersionResponse { version: Some(with_document(&version)) }))
    }

    async fn list_schemas(
        &self,
        request: Request<v1::ListSchemasRequest>,
    ) -> Result<Response<v1::ListSchemasResponse>, Status> {
        let (tenant, v1::ListSchemasRequest { page_size, page_token }) = open(request)?;
        let list = PagedList::new("schemas");
        let page = list.request(page_size, &page_token)?;
        let listed = self.control.list_schemas(tenant, &page).map_err(Problem::from)?;
        Ok(Response::new(v1::ListSchemasResponse {
            schemas: listed.items.iter().map(|schema| to_message(tenant, schema)).collect(),
            next_page_token: list.token(listed.next),
        }))
    }

    async fn list_schema_versions(
        &self,
        request: Request<v1::ListSchemaVersionsRequest>,
    ) -> Result<Response<v1::ListSchemaVersionsResponse>, Status> {
        let (tenant, request) = open(request)?;
        let v1::ListSchemaVersionsRequest { schema_id, page_size, page_token } = request;
        let list = PagedList::filtered("schema_versions", &schema_id);
        let page = list.request(page_size, &page_token)?;
        let listed = self.control.list_schema_versions(tenant, &schema_id, &page).map_err(Problem::from)?;
        Ok(Response::new(v1::ListSchemaVersionsResponse {
            versions: listed.items.iter().map(without_document).collect(),
            next_page_token: list.token(listed.next),
        }))
    }

    async fn update_schema(
        &self,
        request: Request<v1::UpdateSchemaRequest>,
    ) -> Result<Response<v1::UpdateSchemaResponse>, Status> {
        let (tenant, request) = open(request)?;
        let update = Update::new("schema", request.schema, request.update_mask)?;
        let change = |stored: &Schema| settings(&update.apply(&to_message(tenant, stored))?);
        let updated = self.control.update_schema(tenant, &update.given.id, &update.given.etag, change).await;
        let schema = Some(to_message(tenant, &*updated.map_err(Problem::from)?));
        Ok(Response::new(v1::UpdateSchemaResponse { schema }))
    }

    async fn delete_schema(
        &self,
        request: Request<v1::DeleteSchemaRequest>,
    ) -> Result<Response<v1::DeleteSchemaResponse>, Status> {
        let (tenant, request) = open(request)?;
        let v1::DeleteSchemaRequest { id, etag } = request;
        self.control.delete_schema(tenant, &id, &etag).await.map_err(Problem::from)?;
        Ok(Response::new(v1::DeleteSchemaResponse {}))
    }
}

fn to_message(tenant: Tenant, schema: &Schema) -> v1::Schema {
    v1::Schema {
        id: schema.id.clone(),
        description: schema.description.clone(),
        document: String::new(),
        latest_version: schema.latest_version(),
        create_time: Some(to_api(schema.created)),
        etag: schema.etag(),
        account_id: tenant.account().to_string(),
        compatibility: match schema.compatibility {
            Compatibility::Backward => v1::Compatibility::Backward.into(),
            Compatibility::Forward => v1::Compatibility::Forward.into(),
            Compatibility::Full => v1::Compatibility::Full.into(),
            Compatibility::None => v1::Compatibility::None.into(),
        },
    }
}

fn settings(schema: &v1::Schema) -> Result<SchemaSettings, FieldViolation> {
    let compatibility = match v1::Compatibility::try_from(schema.compatibility) {
        Ok(v1::Compatibility::Unspecified | v1::Compatibility::Backward) => Compatibility::Backward,
        Ok(v1::Compatibility::Forward) => Compatibility::Forward,
        Ok(v1::Compatibility::Full) => Compatibility::Full,
        Ok(v1::Compatibility::None) => Compatibility::None,
        Err(_) => {
            return Err(FieldViolation::new(
                "schema.compatibility",
                "must be BACKWARD, FORWARD, FULL or NONE",
            ));
        }
    };
    Ok(SchemaSettings { description: schema.description.clone(), compatibility })
}

fn with_document(version: &VersionedSchema) -> v1::SchemaVersion {
    v1::SchemaVersion { document: version.version.document.to_string(), ..without_document(version) }
}

/// Converts a version for use in lists, which omit the document because it can be large.
fn without_document(version: &VersionedSchema) -> v1::SchemaVersion {
    let VersionedSchema { schema, number, version } = version;
    v1::SchemaVersion {
        schema_id: schema.id.clone(),
        version: *number,
        document: String::new(),
        create_time: Some(to_api(version.created)),
        dataschema: dataschema_uri(&schema.id, *number),
    }
}
