//! `/v1/Schemas`, and `/schemas`, which serves the schema documents without authentication.

use fanfare_control::{Control, ListRequest, VersionedSchema};
use serde_json::{Value, json};

use super::{
    call::Call,
    page::{self, PageItem},
    response::{TwilioError, TwilioResponse, date},
};

pub(super) async fn fetch(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let latest = call.control.schema_version(call.tenant, call.name(0), None)?;
    let id = &latest.schema.id;
    Ok(TwilioResponse::found(&json!({
        "id": id,
        "latest_version": latest.number,
        "latest_version_date_created": date(latest.version.created),
        "url": call.link(&format!("Schemas/{id}")),
        "links": { "versions": call.link(&format!("Schemas/{id}/Versions")) },
    })))
}

pub(super) async fn list_versions(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let all = ListRequest { after: None, limit: usize::MAX };
    let versions = call.control.list_schema_versions(call.tenant, call.name(0), &all)?.items;
    let listed = |item: VersionedSchema| PageItem { key: item.number, item };
    let versions = versions.into_iter().map(listed).collect();
    page::respond(call, "schema_versions", &[], versions, |version| document_of(call, version))
}

pub(super) async fn fetch_version(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let number = call.name(1).parse().map_err(|_| TwilioError::not_found(&call.path))?;
    let version = call.control.schema_version(call.tenant, call.name(0), Some(number))?;
    Ok(TwilioResponse::found(&document_of(call, &version)))
}

fn document_of(call: &Call, VersionedSchema { schema, number, version }: &VersionedSchema) -> Value {
    let account = call.tenant.account();
    json!({
        "id": schema.id,
        "schema_version": number,
        "date_created": date(version.created),
        "url": call.link(&format!("Schemas/{}/Versions/{number}", schema.id)),
        "raw": format!("{}/schemas/{account}/{}/{number}", call.base_url, schema.id),
    })
}

/// Returns the JSON Schema at `path`, which has the form `ACCOUNT/SCHEMA/VERSION`.
pub(super) fn document(control: &Control, path: &str) -> Result<TwilioResponse, TwilioError> {
    let parts: Vec<_> = path.split('/').collect();
    let found = match parts.as_slice() {
        [account, id, version] => {
            version.parse().ok().and_then(|version| control.schema_document(account, id, version))
        }
        _ => None,
    };
    found
        .map(|document| TwilioResponse::verbatim(&document))
        .ok_or_else(|| TwilioError::not_found(&format!("/schemas/{path}")))
}
