//! The receiver's HTTP routes.

use std::{
    borrow::Cow,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, RawQuery, State},
    routing::{get, post},
};
use http::StatusCode;
use serde::Deserialize;

use super::state::{ReceivedEvent, ReceiverState, ResponseMode};

const BODY_BYTES_MAX: usize = 8 << 20;

type Shared = State<Arc<ReceiverState>>;

/// The event attributes that the receiver reads.
#[derive(Deserialize)]
struct EventAttributes<'a> {
    #[serde(borrow)]
    id: Cow<'a, str>,
    #[serde(borrow)]
    source: Cow<'a, str>,
    #[serde(borrow, rename = "type")]
    event_type: Cow<'a, str>,
}

pub(super) fn router(state: Arc<ReceiverState>) -> Router {
    let switch_to = |mode| post(move |State(state): Shared| async move { switch(&state, mode) });
    Router::new()
        .route("/webhook", post(receive).put(receive))
        .route("/control", get(|State(state): Shared| async move { show(&state) }))
        .route("/control/ok", switch_to(ResponseMode::Ok))
        .route("/control/hang", switch_to(ResponseMode::Hang))
        .route("/control/fail", post(fail))
        .fallback((StatusCode::NOT_FOUND, "not found; use /webhook, /control or /control/{ok,fail,hang}\n"))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(state)
}

async fn receive(State(state): Shared, body: Bytes) -> Result<StatusCode, (StatusCode, String)> {
    let events = parse(&body)
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("not CloudEvents JSON: {error}\n")))?;
    let status = state.status().await;
    let at = Instant::now();
    for EventAttributes { id, source, event_type } in events {
        let duplicate = if status.is_success() {
            state.seen.insert(&source, &id)
        } else {
            state.seen.contains(&source, &id)
        };
        let (id, event_type) = (id.into_owned(), event_type.into_owned());
        let event = ReceivedEvent { id, event_type, status: status.as_u16(), at, duplicate };
        if state.observer.try_send(event).is_err() {
            state.missed.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(status)
}

async fn fail(State(state): Shared, RawQuery(query): RawQuery) -> Result<String, (StatusCode, &'static str)> {
    let status = failing_status(query.as_deref())
        .ok_or((StatusCode::BAD_REQUEST, "status must be 300 to 599, as in /control/fail?status=503\n"))?;
    Ok(switch(&state, ResponseMode::Fail(status)))
}

fn parse(body: &[u8]) -> serde_json::Result<Vec<EventAttributes<'_>>> {
    match body.trim_ascii_start().first() {
        Some(b'[') => serde_json::from_slice(body),
        _ => Ok(vec![serde_json::from_slice(body)?]),
    }
}

/// Parses a query such as `status=503`, defaulting to 503. Returns `None` unless the status is between 300 and 599.
fn failing_status(query: Option<&str>) -> Option<StatusCode> {
    let Some(parameter) = query.filter(|query| !query.is_empty()) else {
        return Some(StatusCode::SERVICE_UNAVAILABLE);
    };
    let status = parameter.strip_prefix("status=")?.parse().ok()?;
    (300..600).contains(&status).then(|| StatusCode::from_u16(status).ok()).flatten()
}

fn switch(state: &ReceiverState, mode: ResponseMode) -> String {
    state.mode.send_replace(mode);
    show(state)
}

/// Returns the mode and the number of events that the observer missed.
fn show(state: &ReceiverState) -> String {
    let mode = *state.mode.borrow();
    match state.missed.load(Ordering::Relaxed) {
        0 => format!("{mode}\n"),
        missed => format!("{mode} (not shown: {missed} events)\n"),
    }
}
