//! Looks up the names of sinks and subscriptions, so that tables can show them instead of IDs.
//!
//! Lookups are best effort. If the key cannot read the catalog, tables show IDs.

use fanfare_api::ApiMessage;
use fanfare_client::Client;
use fanfare_proto::v1;

use crate::{
    failure::Failure,
    output::{Names, Output, OutputRecord},
    page::{LOOKUP, Limit},
};

/// Returns each sink's name, or its destination if it has no name.
pub(crate) async fn for_sinks(client: &Client) -> Names {
    let listed = LOOKUP.collect(async |page_size, page_token| {
        let request = client.request(v1::ListSinksRequest { page_size, page_token });
        let page = client.sinks().list_sinks(request).await?.into_inner();
        Ok((page.sinks, page.next_page_token))
    });
    let column = v1::Sink::COLUMNS.iter().position(|heading| *heading == "DESTINATION");
    let label = |sink: v1::Sink| match column.filter(|_| sink.name.is_empty()) {
        Some(column) => (sink.id.clone(), sink.row().swap_remove(column)),
        None => (sink.id, sink.name),
    };
    listed.await.unwrap_or_default().into_iter().map(label).collect()
}

/// Returns up to `limit` subscriptions, ordered by ID.
pub(crate) async fn subscriptions(client: &Client, limit: &Limit) -> Result<Vec<v1::Subscription>, Failure> {
    let listed = limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListSubscriptionsRequest { page_size, page_token });
        let page = client.subscriptions().list_subscriptions(request).await?.into_inner();
        Ok((page.subscriptions, page.next_page_token))
    });
    listed.await.map_err(|status| Failure::from_status("list subscriptions", &status))
}

/// Writes a list. In a table, subscriptions are shown by name.
pub(crate) async fn list<T: OutputRecord + ApiMessage>(
    messages: &[T],
    client: &Client,
    output: Output,
) -> Result<(), Failure> {
    if output.is_json() || messages.is_empty() {
        return output.list(messages);
    }
    let subscriptions = subscriptions(client, &LOOKUP).await.unwrap_or_default();
    output.table(messages, &subscriptions.into_iter().map(|found| (found.id, found.name)).collect())
}
