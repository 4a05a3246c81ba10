//! Pauses, resumes and deletes subscriptions while events are published and the node is killed.

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use fanfare_testkit::eventually;
use fanfare_tests::{client::Client, ledger::Silence, receivers::Receivers};
use tokio::sync::watch;
use tonic::{Code, Status};

use crate::producer::Published;

const DEADLINE: Duration = Duration::from_secs(60);
/// The number of matching events that are published during each half of a pause.
const STOP_EVENTS: usize = 50;

/// A subscription to pause and delete, with the index of its receiver.
pub(crate) struct Stopped {
    pub(crate) subscription: String,
    pub(crate) receiver: usize,
}

pub(crate) struct Stops {
    pub(crate) clients: watch::Receiver<Client>,
    pub(crate) published: Arc<Published>,
    pub(crate) receivers: Arc<Receivers>,
}

impl Stops {
    /// Pauses, resumes and deletes each subscription in turn. Returns the periods in which each must receive nothing.
    pub(crate) async fn run(self, stopped: Vec<Stopped>) -> anyhow::Result<Vec<Vec<Silence>>> {
        let mut silences = Vec::new();
        for Stopped { subscription, receiver } in stopped {
            self.wait_for_requests(receiver).await?;
            self.retry_until_applied("a pause", async |client| client.pause(&subscription).await).await?;
            let pause = self.silence().await?;
            self.wait_for_events().await?;
            let mut silent = vec![Silence { ends: self.receivers.now(), ..pause }];
            self.retry_until_applied("a resumption", async |client| client.resume(&subscription).await)
                .await?;
            self.wait_for_requests(receiver).await?;
            if self.delete(&subscription).await? {
                silent.push(self.silence().await?);
            }
            silences.push(silent);
        }
        Ok(silences)
    }

    /// Deletes a subscription. Returns `false` if the deletion was not confirmed as applied, for example because a kill
    /// lost the response. Deliveries may then continue briefly.
    async fn delete(&self, subscription: &str) -> anyhow::Result<bool> {
        eventually("a delete", DEADLINE, async || {
            let client = self.clients.borrow().clone();
            match client.delete_subscription(subscription).await {
                Err(status) if status.code() == Code::NotFound => Ok(false),
                deleted => Ok(!deleted?),
            }
        })
        .await
    }

    /// Retries a request until the node confirms that it has been applied. A kill may lose the response.
    async fn retry_until_applied(
        &self,
        what: &str,
        call: impl AsyncFn(Client) -> Result<bool, Status>,
    ) -> anyhow::Result<()> {
        eventually(what, DEADLINE, async || {
            let client = self.clients.borrow().clone();
            ensure!(!call(client).await?, "the change has not been applied yet");
            Ok(())
        })
        .await
    }

    /// Starts a silence at the acknowledgement that was just received. There is no way to detect when in-flight
    /// requests have arrived, so this waits for more events to be published.
    async fn silence(&self) -> anyhow::Result<Silence> {
        let acknowledged = self.receivers.now();
        self.wait_for_events().await?;
        self.receivers.catch_up().await?;
        Ok(Silence { acknowledged, complete: self.receivers.now(), ends: Duration::MAX })
    }

    async fn wait_for_requests(&self, receiver: usize) -> anyhow::Result<()> {
        let before = self.receivers.requests(receiver);
        eventually("a request from an active subscription", DEADLINE, async || {
            ensure!(self.receivers.requests(receiver) > before, "still {before}");
            Ok(())
        })
        .await
    }

    async fn wait_for_events(&self) -> anyhow::Result<()> {
        let before = self.published.count();
        eventually("events during a stop", DEADLINE, async || {
            ensure!(self.published.count() >= before + STOP_EVENTS, "{} of them", self.published.count());
            Ok(())
        })
        .await
    }
}
