//! The Kinesis sink, which writes CloudEvents as JSON records to an Amazon Kinesis data stream.
//!
//! `PutRecords` returns a result for each record, and a rejected record does not stop later ones. Per-key order is
//! therefore preserved only if an attempt never contains two events with the same key, which the sink's capabilities
//! declare. The SDK's retries are disabled.

mod arn;
mod connection;
mod http;
mod response;

use std::{sync::Arc, time::Duration};

use aws_sdk_kinesis::{
    primitives::Blob,
    types::{PutRecordsRequestEntry, builders::PutRecordsRequestEntryBuilder},
};
use fanfare_model::Event;
use fanfare_proto::v1::KinesisSink;
use tokio::{sync::OnceCell, time::timeout};

use self::connection::{StreamAccess, StreamClient};
use crate::{
    AttemptFuture, Capabilities, ConfigError, Delivery, EgressPolicy, Failure, MaySend, Outcome, Sink,
    cloudevent::{OVERHEAD_BYTES, write_json},
    egress::{AccountBudget, NetworkStack, SystemNetwork},
    kind::{BuildContext, SinkKind},
};

/// Kinesis limits that apply to every stream: the records and bytes per request, the bytes per record, and the
/// characters per partition key.
const REQUEST_RECORDS_MAX: usize = 500;
const REQUEST_BYTES_MAX: usize = 5 << 20;
const RECORD_BYTES_MAX: usize = 1 << 20;
const PARTITION_KEY_CHARS_MAX: usize = 256;

/// The maximum stored bytes per attempt. It allows for the JSON overhead, so that an attempt usually needs only one
/// request.
const BATCH_BYTES_MAX: usize = 2 << 20;

/// A sink that writes to one Kinesis data stream.
pub(crate) struct Kinesis {
    access: StreamAccess,
    /// Created by the first attempt, because credentials are loaded asynchronously.
    client: OnceCell<StreamClient>,
    network: Arc<dyn NetworkStack>,
    budget: AccountBudget,
    timeout: Duration,
}

/// A record and the index of its event in the attempt.
struct Record {
    index: usize,
    bytes: usize,
    entry: PutRecordsRequestEntry,
}

impl SinkKind for KinesisSink {
    fn check(&self, policy: &EgressPolicy) -> Result<(), ConfigError> {
        StreamAccess::new(self, policy).map(drop)
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Arc<dyn Sink>, ConfigError> {
        let (access, budget) = (StreamAccess::new(self, context.policy)?, context.budget.clone());
        Ok(Arc::new(Kinesis::new(access, budget, context.timeout)))
    }
}

impl Kinesis {
    fn new(access: StreamAccess, budget: AccountBudget, timeout: Duration) -> Self {
        let network = Arc::new(SystemNetwork(budget.clone()));
        Self { access, client: OnceCell::new(), network, budget, timeout }
    }

    /// Writes `records` and returns one outcome for each, in order.
    async fn put(&self, records: Vec<PutRecordsRequestEntry>, may_send: &MaySend<'_>) -> Vec<Outcome> {
        let count = records.len();
        let _permit = match self.budget.connection().await {
            Ok(permit) => permit,
            Err(why) => return vec![Outcome::SinkDown { after: None, why }; count],
        };
        let request = async {
            let client = self.client.get_or_init(|| self.access.connect(&self.network)).await;
            let request = client.sdk.put_records().stream_arn(self.access.arn()).set_records(Some(records));
            if may_send() { Some(request.send().await) } else { None }
        };
        let result = timeout(self.timeout, request).await;
        if let Some(client) = self.client.get()
            && !matches!(result, Ok(None))
        {
            client.http.record(matches!(result, Ok(Some(Ok(_)))));
        }
        match result {
            Ok(None) => vec![Outcome::Withheld; count],
            Ok(Some(Ok(output))) => response::by_record(&output, count, self.access.body_visibility()),
            Ok(Some(Err(error))) => {
                vec![response::for_all(&error, count, self.access.body_visibility()); count]
            }
            Err(_) => {
                let why = Failure::new(Failure::TIMEOUT, "the request timed out");
                vec![Outcome::Retry { after: None, why }; count]
            }
        }
    }
}

impl Sink for Kinesis {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            batch_events_max: REQUEST_RECORDS_MAX,
            batch_bytes_max: BATCH_BYTES_MAX,
            event_bytes_max: RECORD_BYTES_MAX,
            keeps_key_order_in_batch: false,
            atomic_batch: false,
        }
    }

    fn attempt<'a>(&'a self, events: Vec<Delivery>, may_send: &'a MaySend<'a>) -> AttemptFuture<'a> {
        Box::pin(async move {
            let mut outcomes = Vec::with_capacity(events.len());
            let mut records = Vec::with_capacity(events.len());
            for (index, delivery) in events.iter().enumerate() {
                match encode(index, delivery) {
                    Ok(record) => records.push(record),
                    Err(why) => outcomes.push((index, Outcome::Rejected { why })),
                }
            }
            for request in requests(records) {
                let (indexes, entries): (Vec<_>, Vec<_>) =
                    request.into_iter().map(|record| (record.index, record.entry)).unzip();
                outcomes.extend(indexes.into_iter().zip(self.put(entries, may_send).await));
            }
            outcomes.sort_unstable_by_key(|(index, _)| *index);
            outcomes.into_iter().map(|(_, outcome)| outcome).collect()
        })
    }
}

fn encode(index: usize, delivery: &Delivery) -> Result<Record, Failure> {
    let mut data = Vec::with_capacity(delivery.bytes.len() + OVERHEAD_BYTES);
    let event = write_json(&mut data, delivery)?;
    let key = partition_key(&event, delivery);
    let bytes = data.len() + key.len();
    if bytes > RECORD_BYTES_MAX {
        let message = format!(
            "the record has {bytes} bytes including its partition key, but the Kinesis limit is {RECORD_BYTES_MAX}"
        );
        return Err(Failure::new(Failure::TOO_LARGE, &message));
    }
    let entry = PutRecordsRequestEntryBuilder::default()
        .data(Blob::new(data))
        .partition_key(key)
        .build()
        .expect("data and partition key are set");
    Ok(Record { index, bytes, entry })
}

/// Returns the event's key, so that consumers can find its shard, or the key's hash if it is too long for Kinesis.
fn partition_key(event: &Event<'_>, delivery: &Delivery) -> String {
    let key = event.partition_key();
    if key.chars().count() <= PARTITION_KEY_CHARS_MAX {
        return key.to_owned();
    }
    format!("{:016x}", delivery.key.0)
}

/// Splits `records`, in order, into requests within the service's limits.
fn requests(records: Vec<Record>) -> Vec<Vec<Record>> {
    let mut requests: Vec<Vec<Record>> = Vec::new();
    let mut bytes = 0;
    for record in records {
        match requests.last_mut() {
            Some(request)
                if request.len() < REQUEST_RECORDS_MAX && bytes + record.bytes <= REQUEST_BYTES_MAX =>
            {
                bytes += record.bytes;
                request.push(record);
            }
            _ => {
                bytes = record.bytes;
                requests.push(vec![record]);
            }
        }
    }
    requests
}

#[cfg(test)]
pub(crate) mod tests;
