//! Streams events as server-sent events (WHATWG HTML, section 9.2).
//!
//! A message's ID is the position after it, so a client that reconnects with `Last-Event-ID` resumes without gaps or
//! duplicates.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
};

use axum::{
    body::Body,
    extract::State,
    response::{IntoResponse, Response},
};
use fanfare_control::{Delivery, event_json};
use fanfare_ingest::{EventPage, ReadQuery, StoredEvent};
use fanfare_model::{Offset, StartAt, wildcard_prefix};
use futures_util::{StreamExt, stream};
use http::request::Parts;
use url::form_urlencoded;

use super::EventGateway;
use crate::{auth::StreamCaller, grpc::time::from_api, problem::Problem};

/// The gRPC method whose permission reading requires.
const METHOD: &str = "/fanfare.v1.ReaderService/ReadEvents";

pub(super) async fn read(
    State(gateway): State<Arc<EventGateway>>,
    parts: Parts,
) -> Result<Response, Problem> {
    let StreamCaller { tenant, key_end } =
        gateway.gate.admit(METHOD, &parts.headers).await?.stream_caller()?;
    let query = query(&parts)?;
    query.check_types("type")?;
    for name in query.types.iter().filter(|name| wildcard_prefix(name).is_none()) {
        gateway.control.event_type(tenant, name)?;
    }
    let pages = gateway.reader.open(tenant, query).await?;
    let messages = stream::unfold(Some((pages, key_end)), async |open| {
        let (mut pages, mut key_end) = open?;
        let page = tokio::select! {
            biased;
            key_ended = &mut key_end => Err(key_ended),
            page = pages.next() => page?.map_err(Problem::from),
        };
        Some(match page {
            Ok(page) => (messages(page), Some((pages, key_end))),
            Err(problem) => (problem_message(&problem) + "\n", None),
        })
    });
    // Without the last header, nginx holds messages until its buffer is full.
    let headers =
        [("content-type", "text/event-stream"), ("cache-control", "no-store"), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(messages.map(Ok::<_, Infallible>))).into_response())
}

fn query(parts: &Parts) -> Result<ReadQuery, Problem> {
    let mut query = ReadQuery {
        partition: None,
        start: StartAt::Next,
        follow: true,
        types: BTreeSet::new(),
        limit: None,
    };
    for (name, value) in form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()) {
        let invalid = |problem| Problem::field(&name, problem);
        match &*name {
            "type" => drop(query.types.insert(value.into_owned())),
            "from" => {
                query.start = start(&value).ok_or_else(|| {
                    invalid("must be latest, earliest, an RFC 3339 timestamp or PARTITION@OFFSET")
                })?
            }
            "follow" => query.follow = value.parse().map_err(|_| invalid("must be true or false"))?,
            _ => return Err(Problem::field("query", "has an unknown parameter: use type, from or follow")),
        }
    }
    if let Some(last) = parts.headers.get("last-event-id") {
        let start = last.to_str().ok().and_then(positions);
        query.start = start
            .ok_or_else(|| Problem::field("last-event-id", "must be the ID of a message from this stream"))?;
    }
    Ok(query)
}

fn start(text: &str) -> Option<StartAt> {
    match (text, fanfare_api::time::parse(text)) {
        ("latest", _) => Some(StartAt::Next),
        ("earliest", _) => Some(StartAt::Earliest),
        (_, Some(time)) => from_api("from", time).ok().map(StartAt::Time),
        (_, None) => positions(text),
    }
}

fn positions(text: &str) -> Option<StartAt> {
    let position = |text: &str| {
        let (partition, offset) = text.split_once('@')?;
        Some((partition.parse().ok()?, Offset(offset.parse().ok()?)))
    };
    text.split(',').map(position).collect::<Option<_>>().map(StartAt::Offsets)
}

/// Formats a page. An empty page still advances the client's position and keeps proxies from closing the connection.
fn messages(page: EventPage) -> String {
    let EventPage { partition, events, mut next } = page;
    if events.is_empty() {
        return id_line(&next);
    }
    let message = |event: StoredEvent| {
        let StoredEvent { offset, append_time, header, bytes } = event;
        next.insert(partition, offset.plus(1));
        let data = match event_json(&Delivery {
            bytes,
            offset,
            partition,
            key: header.key,
            append_time,
            dataschema: None,
        }) {
            // In JSON, a raw line break can only be whitespace, so it is safe to replace.
            Ok(json) => format!("data: {}\n", String::from_utf8_lossy(&json).replace(['\r', '\n'], " ")),
            Err(why) => problem_message(&Problem::field("event", why.message)),
        };
        data + &id_line(&next)
    };
    events.into_iter().map(message).collect()
}

/// Returns the `id` line and the blank line that ends a message.
fn id_line(next: &BTreeMap<u16, Offset>) -> String {
    let positions = next.iter().map(|(partition, offset)| format!("{partition}@{offset}"));
    format!("id: {}\n\n", Vec::from_iter(positions).join(","))
}

fn problem_message(problem: &Problem) -> String {
    format!("event: problem\ndata: {}\n", problem.to_json())
}
