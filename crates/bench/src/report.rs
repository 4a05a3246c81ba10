//! The results and errors of a benchmark run.

use fanfare_client::ConnectError;
use serde::{Serialize, Serializer};
use serde_json::Value;
use tonic::Status;

/// The result of a run that completed.
#[derive(Debug)]
pub struct Outcome {
    /// The parameters and measurements.
    pub report: Report,
    /// Set if the measurements show a problem, such as lost events.
    pub failure: Option<Error>,
}

impl Outcome {
    /// Returns an outcome that fails if any events are `missing`. `flags` are the options that extend the wait for them.
    pub(crate) fn from_deliveries(report: Report, missing: u64, flags: &str) -> Self {
        let hint = format!("increase {flags}; if events are still missing, check the node's log");
        let message = format!("{missing} acknowledged events were not delivered");
        Self { report, failure: (missing > 0).then(|| Error::failed(message, hint)) }
    }
}

/// Named values that serialize as a JSON object, in insertion order.
#[derive(Debug, Default)]
pub struct Report(Vec<(&'static str, Value)>);

impl Report {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn with(mut self, name: &'static str, value: &(impl Serialize + ?Sized)) -> Self {
        self.0.push((name, serde_json::to_value(value).expect("measurements can be written as JSON")));
        self
    }

    pub(crate) fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// The reason that a run failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The client could not connect.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A request failed. The string is the attempted action, such as "create sink".
    #[error("{0}: {1}")]
    Request(String, Status),
    /// The arguments are invalid. The strings are a message and a hint, which may be empty.
    #[error("{0}")]
    Usage(String, String),
    /// Any other failure, with a message and a hint.
    #[error("{0}")]
    Failed(String, String),
}

impl Error {
    pub(crate) fn request(attempted: &str, status: &Status) -> Self {
        Self::Request(attempted.to_owned(), status.clone())
    }

    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Usage(message.into(), hint.into())
    }

    pub(crate) fn failed(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Failed(message.into(), hint.into())
    }

    pub(crate) fn incomplete(attempted: &str) -> Self {
        Self::failed(
            format!("{attempted}: the response is incomplete"),
            "use the same Fanfare version as the node",
        )
    }
}
