//! Publishes generated events through every entry point, and checks that every output returns them unchanged.
//!
//! The test encodes and decodes events with its own code, so that a mistake cannot cancel out.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use fanfare_model::{KeyHash, Offset};
use fanfare_proto::v1::{
    GetEventRequest, PublishBatchRequest, PublishRequest, PublishStreamRequest, WebhookFormat, WebhookMethod,
    WebhookSink,
};
use fanfare_sinks::{KindSettings, Outcome, Sink};
use fanfare_testkit::{ReceivedRequest, Receiver};
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use proptest::{
    collection::{btree_map, vec},
    option,
    prelude::*,
    sample::select,
    test_runner::{Config, TestRunner},
};
use prost::Message;
use serde_json::{json, value::RawValue};
use tower::ServiceExt;

use super::{
    compression::{PUBLISH, PUBLISH_STREAM, call, framed, gzip},
    *,
};

const SOURCE: &str = "https://shop.example/a%20b?c=d#e";

/// An event in a form that does not depend on the protocol.
#[derive(Clone, Debug, PartialEq)]
struct Sample {
    /// All attributes, in their canonical string encoding.
    attributes: BTreeMap<String, String>,
    data: Option<SampleData>,
}

#[derive(Clone, Debug, PartialEq)]
enum SampleData {
    Json(String),
    Text(String),
    Bytes(Vec<u8>),
}

#[derive(Clone, Copy, Debug)]
enum EntryPoint {
    Grpc,
    GrpcBatch,
    GrpcStream,
    Structured,
    Batched,
    Binary,
    JsonApi,
}

fn json_text() -> impl Strategy<Value = String> {
    let string = r#""([a-zé🦀 \x7f]|\\[n"/]|\\u00e9|\\ud83d){0,6}""#;
    let leaf = prop_oneof!["null|true", r"-?(0|[1-9][0-9]{0,25})(\.[0-9]{1,25})?(e[0-9]{1,3})?", string];
    leaf.prop_recursive(3, 12, 3, move |inner| {
        let member = (string, inner.clone()).prop_map(|(name, value)| format!("{name} :\t{value}"));
        prop_oneof![
            vec(inner, 0..3).prop_map(|items| format!("[{}]", items.join(", "))),
            vec(member, 0..3).prop_map(|members| format!("{{{}}}", members.join(","))),
        ]
    })
}

/// Generates a content type and matching data. Text and bytes often look like another kind of data.
fn content() -> impl Strategy<Value = Option<(&'static str, SampleData)>> {
    let text = || prop_oneof!["(?s).{1,20}", json_text()];
    let bytes = prop_oneof![vec(any::<u8>(), 1..20), text().prop_map(String::into_bytes)];
    option::of(prop_oneof![
        (
            select(&["application/json", "application/a+json; v=1"][..]),
            json_text().prop_map(SampleData::Json)
        ),
        (select(&["text/plain; charset=utf-8", "application/xml"][..]), text().prop_map(SampleData::Text)),
        (
            select(&["application/protobuf", "text/plain; charset=latin1"][..]),
            bytes.prop_map(SampleData::Bytes)
        ),
    ])
}

fn samples() -> impl Strategy<Value = Sample> {
    let text = || prop_oneof!["\\PC{1,12}", "[ \"%2\\\\+]{1,5}"];
    let time = prop_oneof![
        select(&["0001-01-01T00:00:00.000Z", "9999-12-31T23:59:59.999999999Z"][..]).prop_map(str::to_owned),
        r"[1-9][0-9]{3}-0[1-9]-1[0-9]T1[0-9]:3[0-9]:5[0-9]\.([0-9]{3}){0,2}[0-9]{2}[1-9]Z",
    ];
    let extensions = btree_map("x[a-z0-9]{0,8}", text(), 0..4);
    (text(), time, extensions, content()).prop_map(|(subject, time, mut attributes, content)| {
        let fixed = [
            ("specversion", "1.0"),
            ("source", SOURCE),
            ("type", "paid"),
            ("subject", &subject),
            ("time", &time),
        ];
        let content_type = content.as_ref().map(|(content_type, _)| ("datacontenttype", *content_type));
        attributes
            .extend(fixed.into_iter().chain(content_type).map(|(name, value)| (name.into(), value.into())));
        Sample { attributes, data: content.map(|(_, data)| data) }
    })
}

impl Sample {
    fn body(&self) -> Vec<u8> {
        match self.data.clone() {
            None => Vec::new(),
            Some(SampleData::Json(text) | SampleData::Text(text)) => text.into(),
            Some(SampleData::Bytes(bytes)) => bytes,
        }
    }

    fn to_protobuf(&self) -> CloudEvent {
        let mut attributes = self.attributes.clone();
        let mut take = |name: &str| attributes.remove(name).unwrap();
        let (id, source, spec_version, r#type) =
            (take("id"), take("source"), take("specversion"), take("type"));
        let time = Attr::CeTimestamp(take("time").parse().unwrap());
        let data = self.data.clone().map(|data| match data {
            SampleData::Json(text) | SampleData::Text(text) => Data::TextData(text),
            SampleData::Bytes(bytes) => Data::BinaryData(bytes.into()),
        });
        let event = with(
            CloudEvent { id, source, spec_version, r#type, data, ..CloudEvent::default() },
            "time",
            time,
        );
        attributes.iter().fold(event, |event, (name, value)| with(event, name, text(value)))
    }

    fn to_json(&self) -> String {
        let data = match &self.data {
            None => String::new(),
            Some(SampleData::Json(json)) => format!(r#""data":{json},"#),
            Some(SampleData::Text(text)) => format!(r#""data":{},"#, json!(text)),
            Some(SampleData::Bytes(bytes)) => {
                format!(r#""data_base64":"{}","#, BASE64_STANDARD.encode(bytes))
            }
        };
        format!("{{{data}{}", &json!(self.attributes).to_string()[1..])
    }

    fn to_headers(&self) -> BTreeMap<String, String> {
        let header = |(name, value): (&String, &String)| match name.as_str() {
            "datacontenttype" => ("content-type".to_owned(), value.clone()),
            _ => (format!("ce-{name}"), utf8_percent_encode(value, NON_ALPHANUMERIC).to_string()),
        };
        self.attributes.iter().map(header).collect()
    }

    fn from_json(json: &[u8]) -> Self {
        let members: BTreeMap<String, &RawValue> = serde_json::from_slice(json).unwrap();
        let unquote = |(name, raw): (String, &RawValue)| match name.as_str() {
            "data" => (name, raw.get().to_owned()),
            _ => (name, serde_json::from_str(raw.get()).unwrap()),
        };
        Self::from_members(members.into_iter().map(unquote).collect())
    }

    /// Decodes the members of the JSON format. `data` is still JSON, and the other values are unquoted.
    fn from_members(mut attributes: BTreeMap<String, String>) -> Self {
        let is_json = attributes.get("datacontenttype").is_none_or(|declared| declared.contains("json"));
        let data = match (attributes.remove("data"), attributes.remove("data_base64")) {
            (Some(json), _) if is_json => Some(SampleData::Json(json)),
            (Some(json), _) => Some(SampleData::Text(serde_json::from_str(&json).unwrap())),
            (None, base64) => base64.map(|text| SampleData::Bytes(BASE64_STANDARD.decode(text).unwrap())),
        };
        Self { attributes, data }
    }
}

fn binary_attributes(request: &ReceivedRequest) -> BTreeMap<String, String> {
    let attributes = request.headers.iter().filter_map(|(name, value)| match name.as_str() {
        "content-type" => Some(("datacontenttype".to_owned(), value.to_str().unwrap().to_owned())),
        name => Some((
            name.strip_prefix("ce-")?.to_owned(),
            percent_decode(value.as_bytes()).decode_utf8().unwrap().into(),
        )),
    });
    attributes.collect()
}

fn member<'a>(json: &'a [u8], name: &str) -> &'a [u8] {
    serde_json::from_slice::<BTreeMap<&str, &RawValue>>(json).unwrap()[name].get().as_bytes()
}

struct Fixture {
    node: Node,
    caller: Caller,
    receiver: Receiver,
    sinks: Factory,
}

impl Fixture {
    async fn new() -> Self {
        let node = Node::new().await;
        let policy = EgressPolicy { allow_http: true, allow_loopback: true, ..EgressPolicy::default() };
        let (caller, receiver) = (node.caller("acme").await, Receiver::with_status(200).await);
        Self { node, caller, receiver, sinks: Factory::new(policy, Environment::system()) }
    }

    async fn publish(&self, entry: EntryPoint, is_compressed: bool, sample: &Sample) {
        let grpc = async |path: &str, message: Vec<u8>| {
            let status =
                call(&self.node, &self.caller.key, path, "gzip", framed(is_compressed, &message)).await;
            assert_eq!(status.code(), Code::Ok, "{status}");
        };
        let http = async |line: &str, mut headers: Vec<(&str, &str)>, body: &[u8]| {
            headers.extend(is_compressed.then_some(("content-encoding", "gzip")));
            let body = if is_compressed { gzip(body) } else { body.to_vec() };
            let response = self.node.http(&self.caller.key, line, &headers, body).await;
            assert_eq!(response.status, 200, "{response:?}");
        };
        let (event, json) = (sample.to_protobuf(), sample.to_json());
        let typed = |content_type| vec![("content-type", content_type)];
        match entry {
            EntryPoint::Grpc => grpc(PUBLISH, PublishRequest { event: Some(event) }.encode_to_vec()).await,
            EntryPoint::GrpcBatch => {
                grpc(&format!("{PUBLISH}Batch"), PublishBatchRequest { events: vec![event] }.encode_to_vec())
                    .await;
            }
            EntryPoint::GrpcStream => {
                let request = PublishStreamRequest { events: vec![event], ..Default::default() };
                grpc(PUBLISH_STREAM, request.encode_to_vec()).await;
            }
            EntryPoint::Structured => {
                http("POST /events", typed("application/cloudevents+json"), json.as_bytes()).await
            }
            EntryPoint::Batched => {
                http(
                    "POST /events",
                    typed("application/cloudevents-batch+json"),
                    format!("[{json}]").as_bytes(),
                )
                .await;
            }
            EntryPoint::Binary => {
                let headers = sample.to_headers();
                let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
                http("POST /events", headers, &sample.body()).await;
            }
            EntryPoint::JsonApi => {
                http("POST /api/v1/events", typed("application/json"), json.as_bytes()).await
            }
        }
    }

    async fn get(&self, path: &str) -> Bytes {
        let request = http::Request::get(path).header("authorization", format!("Bearer {}", self.caller.key));
        let response = self.node.channel.clone().oneshot(request.body(tonic::body::Body::empty()).unwrap());
        timeout(DEADLINE, response.await.unwrap().into_body().collect()).await.unwrap().unwrap().to_bytes()
    }

    /// Sends a stored event through a webhook with these settings, and returns the request.
    async fn deliver(&self, event: &CloudEvent, settings: WebhookSink) -> ReceivedRequest {
        let settings = KindSettings::Webhook(WebhookSink { destination: self.receiver.url(), ..settings });
        let config = self.sinks.configure(settings, None).unwrap();
        let sink: Arc<dyn Sink> =
            self.sinks.build(self.caller.tenant.account(), &config, Duration::from_secs(30)).unwrap();
        let delivery = fanfare_sinks::Delivery {
            bytes: event.encode_to_vec().into(),
            offset: Offset(0),
            partition: 0,
            key: KeyHash(0),
            append_time: Timestamp(0),
            dataschema: None,
        };
        assert_eq!(sink.attempt(vec![delivery], &|| true).await, [Outcome::OK]);
        self.receiver.last_request()
    }

    async fn check_outputs(&self, sample: &Sample) {
        let id = &sample.attributes["id"];
        let request = GetEventRequest { id: id.clone(), source: SOURCE.to_owned() };
        let stored = self.caller.reader.clone().get_event(request).await.unwrap().into_inner().event.unwrap();
        let (event, position) = (stored.event.unwrap(), stored.position.unwrap());
        assert_eq!(event, sample.to_protobuf());

        let source = utf8_percent_encode(SOURCE, NON_ALPHANUMERIC);
        let found = self.get(&format!("/api/v1/events/{id}?source={source}")).await;
        assert_eq!(Sample::from_json(member(&found, "event")), *sample);
        let stream =
            self.get(&format!("/events?follow=false&from={}@{}", position.partition, position.offset)).await;
        let line = stream.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"data: "));
        assert_eq!(Sample::from_json(line.unwrap()), *sample);

        let of = |format: WebhookFormat| WebhookSink { format: format.into(), ..WebhookSink::default() };
        for format in [WebhookFormat::Json, WebhookFormat::Structured] {
            assert_eq!(Sample::from_json(&self.deliver(&event, of(format)).await.body), *sample);
            let batch = self.deliver(&event, WebhookSink { batch_events: true, ..of(format) }).await.body;
            let [only]: [&RawValue; 1] = serde_json::from_slice(&batch).unwrap();
            assert_eq!(Sample::from_json(only.get().as_bytes()), *sample);
        }
        let binary = self.deliver(&event, of(WebhookFormat::Binary)).await;
        assert_eq!((&binary_attributes(&binary), binary.body.to_vec()), (&sample.attributes, sample.body()));
        assert_eq!(self.deliver(&event, of(WebhookFormat::Data)).await.body, sample.body());
        let get = self
            .deliver(&event, WebhookSink { method: WebhookMethod::Get.into(), ..WebhookSink::default() })
            .await;
        let query = url::form_urlencoded::parse(get.target.split_once('?').unwrap().1.as_bytes());
        assert_eq!(Sample::from_members(query.into_owned().collect()), *sample);
    }
}

#[test]
fn every_output_returns_the_event_that_any_entry_point_accepted() {
    use EntryPoint::{Batched, Binary, Grpc, GrpcBatch, GrpcStream, JsonApi, Structured};
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (fixture, ids) = (runtime.block_on(Fixture::new()), AtomicU64::new(0));
    let config = Config { cases: 48, max_shrink_iters: 100, failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&(samples(), any::<bool>()), |(mut sample, is_compressed)| {
        for entry in [Grpc, GrpcBatch, GrpcStream, Structured, Batched, Binary, JsonApi] {
            sample
                .attributes
                .insert("id".to_owned(), format!("{entry:?}-{}", ids.fetch_add(1, Ordering::Relaxed)));
            runtime.block_on(Box::pin(async {
                fixture.publish(entry, is_compressed, &sample).await;
                fixture.check_outputs(&sample).await;
            }));
        }
        Ok(())
    });
    result.unwrap();
}
