use std::time::Duration;

use fanfare_environment::Environment;
use fanfare_testkit::{ReceivedRequest, Receiver};
use serde_json::Value;

use super::*;
use crate::{
    Factory, KindSettings,
    fixture::{ACCOUNT, EventBuilder, always},
    tests::Kind,
};

pub(crate) const KIND: Kind = Kind::of_http("segment", open, events);

fn open(url: &str, timeout_ms: u32) -> Arc<dyn Sink> {
    let config = SegmentSink {
        write_key: Some("key".to_owned()),
        user_id_pointer: String::new(),
        endpoint_override: url.to_owned(),
    };
    let policy = EgressPolicy { allow_http: true, allow_loopback: true, ..EgressPolicy::default() };
    Factory::new(policy, Environment::system())
        .open(ACCOUNT, KindSettings::Segment(config), None, Duration::from_millis(timeout_ms.into()))
        .unwrap()
}

fn events(seen: &ReceivedRequest) -> Vec<Value> {
    let body: Value = serde_json::from_slice(&seen.body).unwrap();
    body["batch"].as_array().unwrap().iter().map(|call| call["context"]["cloudevent"].clone()).collect()
}

#[tokio::test]
async fn events_that_exceed_the_body_limit_are_withheld() {
    let receiver = Receiver::with_status(200).await;
    // Each quote is escaped to two bytes in JSON.
    let event = EventBuilder::new("1", "/shop", "paid").text("note", &"\"".repeat(15_000)).delivery();
    let outcomes =
        open(&format!("http://{}", receiver.address()), 30_000).attempt(vec![event; 20], &always).await;
    assert_eq!(outcomes, [vec![Outcome::OK; 15], vec![Outcome::Withheld; 5]].concat());
    assert_eq!(events(&receiver.last_request()).len(), 15);
}
