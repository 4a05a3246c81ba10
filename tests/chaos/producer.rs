//! A producer for one account, which retries each event with the same ID until it is acknowledged.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use fanfare_proto::cloudevents::v1::CloudEvent;
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, event},
    ledger::EventName,
    receivers::{Behaviour, Receivers},
    rng::SharedRng,
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, timeout},
};

use crate::plan::EVENT_TYPE;

const KEYS: u32 = 40;
/// The percentage of keys that have an event in each request.
const KEYS_PERCENT: u64 = 25;
/// Replaces [`KEYS_PERCENT`] once the planned number of events has been published.
const TRICKLE_PERCENT: u64 = 3;
/// This results in about 100 events per second.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for an acknowledgement, which allows for a restart.
const ACK_DEADLINE: Duration = Duration::from_secs(60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The acknowledged events of one account.
#[derive(Default)]
pub(crate) struct Published {
    /// When each event was first sent, on the receivers' clock.
    events: Mutex<BTreeMap<EventName, Duration>>,
    partitions: Mutex<BTreeSet<u32>>,
}

pub(crate) struct Producer {
    pub(crate) published: Arc<Published>,
    pub(crate) clients: watch::Receiver<Client>,
    pub(crate) receivers: Arc<Receivers>,
    pub(crate) rng: SharedRng,
    /// The planned number of events. After that, the producer slows to a trickle and skips the rejected key.
    pub(crate) events: usize,
}

/// Builds the event to publish. Its data is unique.
pub(crate) fn event_of(name: EventName) -> CloudEvent {
    let data = serde_json::json!({ "key": name.key, "number": name.number });
    event(EVENT_TYPE, &name.to_string(), &format!("key-{}", name.key), &data)
}

impl Published {
    pub(crate) fn count(&self) -> usize {
        self.events.lock().len()
    }

    pub(crate) fn events(&self) -> BTreeMap<EventName, Duration> {
        self.events.lock().clone()
    }

    /// Returns the number of events that a receiver with this behavior never accepts.
    pub(crate) fn rejected_by(&self, behaviour: Behaviour) -> usize {
        self.events.lock().keys().filter(|event| behaviour.always_rejects(**event)).count()
    }

    pub(crate) fn partitions(&self) -> usize {
        self.partitions.lock().len()
    }
}

impl Producer {
    /// Publishes until `stopped` becomes `true`.
    pub(crate) async fn run(self, stopped: watch::Receiver<bool>) -> anyhow::Result<()> {
        let mut next = [0; KEYS as usize];
        let mut ticker = interval(REQUEST_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !*stopped.borrow() {
            ticker.tick().await;
            let is_trickle = self.published.count() >= self.events;
            let percent = if is_trickle { TRICKLE_PERCENT } else { KEYS_PERCENT };
            let mut names = Vec::new();
            for key in (u32::from(is_trickle)..KEYS).filter(|_| self.rng.chance(percent)) {
                let number = &mut next[key as usize];
                names.push(EventName { key, number: *number });
                *number += 1;
            }
            self.publish(&names).await?;
        }
        Ok(())
    }

    /// Publishes a batch and retries the events that fail. This preserves order because each event has a different key.
    async fn publish(&self, names: &[EventName]) -> anyhow::Result<()> {
        let sent = self.receivers.now();
        eventually("acknowledgement of every event", ACK_DEADLINE, async || {
            let open: Vec<_> = {
                let published = self.published.events.lock();
                names.iter().filter(|name| !published.contains_key(name)).collect()
            };
            let client = self.clients.borrow().clone();
            let events = open.iter().map(|name| event_of(**name));
            let results = timeout(RESPONSE_TIMEOUT, client.publish_batch(events.collect())).await??;
            for (name, result) in open.into_iter().zip(results) {
                let stored = result.with_context(|| format!("publish {name}"))?;
                self.published.partitions.lock().insert(stored.partition);
                self.published.events.lock().insert(*name, sent);
            }
            Ok(())
        })
        .await
    }
}
