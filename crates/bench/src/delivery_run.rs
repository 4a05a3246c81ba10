//! Combines an event pool, the receiver that its events are delivered to, and the ledger that tracks them.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use crate::{
    Error,
    event_pool::EventPool,
    ledger::{Balance, DeliveryLedger},
    load::{self, Load, LoadResult, Signals},
    receiver::{Receiver, ReceiverState},
};
use fanfare_client::Client;

pub(crate) struct DeliveryRun {
    pool: Arc<EventPool>,
    pub(crate) ledger: Arc<DeliveryLedger>,
    pub(crate) signals: Signals,
    account: Arc<ReceiverState>,
    receiver: Receiver,
}

impl DeliveryRun {
    /// Starts a receiver for the events in `pool`, with a ledger sized for `load`. The receiver rejects events that
    /// have one of the first `failing_keys` keys.
    pub(crate) async fn start(pool: EventPool, load: &Load, failing_keys: usize) -> Result<Self, Error> {
        let (pool, signals) = (Arc::new(pool), Signals::new());
        let events = load.events();
        let ledger = Arc::new(DeliveryLedger::new(events, Instant::now()));
        (0..events)
            .filter(|number| pool.key(*number) < failing_keys)
            .for_each(|number| ledger.record_rejection(number));
        let account = ReceiverState::open(&pool, &ledger, &signals, failing_keys);
        let receiver = Receiver::start(account.clone()).await?;
        Ok(Self { pool, ledger, signals, account, receiver })
    }

    /// Sets whether the receiver rejects every request.
    pub(crate) fn set_rejecting(&self, is_rejecting: bool) {
        self.account.is_rejecting.store(is_rejecting, Ordering::Release);
    }

    /// Returns the number of requests that were rejected because they contained a failing key.
    pub(crate) fn failed_requests(&self) -> u64 {
        self.account.failed_requests.load(Ordering::Acquire)
    }

    pub(crate) fn url(&self) -> String {
        self.receiver.url()
    }

    pub(crate) async fn drive(&self, clients: &[Client], load: Load) -> Result<LoadResult, Error> {
        load::drive(clients, load, self.pool.clone(), Some(self.ledger.clone()), &self.signals).await
    }

    pub(crate) async fn finish(self) -> Balance {
        self.receiver.stop().await;
        self.ledger.balance()
    }
}
