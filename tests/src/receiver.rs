//! A webhook receiver that records the events it accepts, in order.

use std::{net::Ipv4Addr, sync::Arc};

use fanfare_testkit::{ReceivedRequest, response_with};
use parking_lot::Mutex;

/// One event of one request.
#[derive(Clone, Debug)]
pub struct Delivered {
    pub id: String,
    pub subject: String,
    pub event: serde_json::Value,
}

#[derive(Default)]
struct Shared {
    delivered: Mutex<Vec<Delivered>>,
    /// The status to respond with instead of 200.
    failure: Mutex<Option<u16>>,
}

/// A receiver that responds with 200 or a configured error status, and records every event that it accepts.
pub struct Receiver {
    shared: Arc<Shared>,
    server: fanfare_testkit::Receiver,
}

impl Receiver {
    /// Listens on a free loopback port until it is dropped.
    pub async fn start() -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST).await
    }

    /// Like [`Self::start`], but listens on another local address.
    pub async fn start_at(address: Ipv4Addr) -> Self {
        let shared = Arc::new(Shared::default());
        let handler = shared.clone();
        let respond = move |request: &_| response_with(handler.accept(request), "");
        let server = fanfare_testkit::Receiver::start_at(address, None, respond);
        Self { server: server.await, shared }
    }

    #[must_use]
    pub fn url(&self) -> String {
        self.server.url()
    }

    /// Responds with `status` instead of 200 from now on.
    pub fn fail_with(&self, status: u16) {
        *self.shared.failure.lock() = Some(status);
    }

    /// Responds with 200 from now on.
    pub fn recover(&self) {
        *self.shared.failure.lock() = None;
    }

    /// Returns every accepted event in arrival order, including duplicates.
    #[must_use]
    pub fn delivered(&self) -> Vec<Delivered> {
        self.shared.delivered.lock().clone()
    }
}

impl Shared {
    fn accept(&self, request: &ReceivedRequest) -> u16 {
        if let Some(status) = *self.failure.lock() {
            return status;
        }
        let parsed: serde_json::Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let events = match parsed {
            serde_json::Value::Array(events) => events,
            event => vec![event],
        };
        let text =
            |event: &serde_json::Value, name: &str| event[name].as_str().unwrap_or_default().to_owned();
        self.delivered.lock().extend(events.into_iter().map(|event| Delivered {
            id: text(&event, "id"),
            subject: text(&event, "subject"),
            event,
        }));
        200
    }
}
