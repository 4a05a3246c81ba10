//! The search for the node that leads an account's partition, among the addresses that the client was given. Publishing goes on
//! through any other node meanwhile, and for good if the leader is not among them.

use std::time::Duration;

use fanfare_proto::v1::PublishRoute;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::Client;

/// Least time between the starts of two searches, and the longest that one takes.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct LeaderSearch {
    probes: JoinSet<Option<Client>>,
    begun_at: Option<Instant>,
}

impl LeaderSearch {
    /// Takes the news that the node of `client` forwards. Gives a client that is connected to the leader once a search has found one.
    pub(crate) fn on_forwarded(&mut self, client: &Client) -> Option<Client> {
        let found = std::iter::from_fn(|| self.probes.try_join_next()).find_map(|ended| ended.ok()?);
        if found.is_none() && self.begun_at.is_none_or(|begun_at| begun_at.elapsed() >= INTERVAL) {
            self.begun_at = Some(Instant::now());
            let in_time = |node| async { timeout(INTERVAL, probe(node)).await.ok()? };
            self.probes = client.of_each_node().map(in_time).collect();
        }
        found
    }
}

/// The client, if its node leads. A stream without events has one message.
async fn probe(client: Client) -> Option<Client> {
    let mut responses = client.publisher().publish_stream(tokio_stream::empty()).await.ok()?.into_inner();
    (responses.message().await.ok()??.route() == PublishRoute::Direct).then_some(client)
}
