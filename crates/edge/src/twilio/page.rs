//! Pagination. Twilio's libraries follow the absolute URL of the next page.

use std::{fmt::Display, str::FromStr};

use http::StatusCode;
use serde_json::{Value, json};
use url::form_urlencoded;

use super::{
    call::Call,
    response::{TwilioError, TwilioResponse},
};
use crate::page::PagedList;

/// Twilio's error code for "Incorrect values for pagination".
const INVALID_PAGINATION: u32 = 91002;
const SIZE_DEFAULT: u32 = 50;
const SIZE_MAX: u32 = 1000;

/// Returns the page that `call` requests. Fails if the paging parameters are invalid.
///
/// `items` is the whole list in ascending key order. `key` is the response field that holds the items, and `filters`
/// names the parameters that selected them.
pub(super) fn respond<T, K: FromStr + Display + Ord>(
    call: &Call,
    key: &str,
    filters: &[&str],
    items: Vec<PageItem<K, T>>,
    document: impl Fn(&T) -> Value,
) -> Result<TwilioResponse, TwilioError> {
    let number = |name| {
        let invalid = || {
            let message = format!("{name} must be an integer greater than or equal to zero");
            TwilioError::new(StatusCode::BAD_REQUEST, INVALID_PAGINATION, message)
        };
        call.parameters.get(name).map(|value| value.parse::<u32>().map_err(|_| invalid())).transpose()
    };
    let size = number("PageSize")?.filter(|size| *size > 0).unwrap_or(SIZE_DEFAULT).min(SIZE_MAX);
    let page = number("Page")?.unwrap_or(0);
    let filters: Vec<_> =
        filters.iter().filter_map(|name| Some((*name, call.parameters.get(name)?))).collect();
    let link = |page: u32, token: &str| {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(&filters);
        query.append_pair("PageSize", &size.to_string()).append_pair("Page", &page.to_string());
        if !token.is_empty() {
            query.append_pair("PageToken", token);
        }
        format!("{}{}?{}", call.base_url, call.path, query.finish())
    };

    let list = PagedList::filtered(&call.path, &format!("{filters:?}"));
    let token = call.parameters.get("PageToken").unwrap_or_default();
    let after = list.request::<K>(size, token)?.after;
    let skipped = if after.is_none() { (page as usize).saturating_mul(size as usize) } else { 0 };
    let mut rest = items
        .into_iter()
        .filter(|item| after.as_ref().is_none_or(|after| item.key > *after))
        .skip(skipped)
        .peekable();
    let items: Vec<_> = rest.by_ref().take(size as usize).collect();
    let next = rest
        .peek()
        .and_then(|_| items.last())
        .map(|last| link(page.saturating_add(1), &list.token(Some(&last.key))));
    let documents: Vec<_> = items.iter().map(|item| document(&item.item)).collect();
    Ok(TwilioResponse::found(&json!({
        key: documents,
        "meta": {
            "page": page,
            "page_size": size,
            "first_page_url": link(0, ""),
            "previous_page_url": null,
            "url": link(page, token),
            "next_page_url": next,
            "key": key,
        },
    })))
}

/// A list item and its sort key.
pub(super) struct PageItem<K, T> {
    pub(super) key: K,
    pub(super) item: T,
}
