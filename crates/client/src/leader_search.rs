//! Searches the client's configured addresses for the leader of the account's partition. Publishing continues through
//! the current node during the search, and stays there if the leader is not found.

use std::time::Duration;

use fanfare_proto::v1::PublishRoute;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::Client;

/// The minimum interval between searches, and the timeout for each.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct LeaderSearch {
    probes: JoinSet<Option<Client>>,
    begun_at: Option<Instant>,
}

impl LeaderSearch {
    /// Handles a report that `client`'s node is forwarding events, and starts a search if one is due. Returns a client
    /// connected to the leader once a search has found it.
    pub(crate) fn on_forwarded(&mut self, client: &Client) -> Option<Client> {
        let found = std::iter::from_fn(|| self.probes.try_join_next()).find_map(|ended| ended.ok()?);
        if found.is_none() && self.begun_at.is_none_or(|begun_at| begun_at.elapsed() >= INTERVAL) {
            self.begun_at = Some(Instant::now());
            let in_time = |node| async { timeout(INTERVAL, probe(node)).await.ok()? };
            self.probes = client.per_node().map(in_time).collect();
        }
        found
    }
}

/// Returns `client` if its node is the leader. Even an empty stream receives one message, which includes the route.
async fn probe(client: Client) -> Option<Client> {
    let mut responses = client.publisher().publish_stream(tokio_stream::empty()).await.ok()?.into_inner();
    (responses.message().await.ok()??.route() == PublishRoute::Direct).then_some(client)
}
