//! `fanfare publish`: publishes one event, the same data many times, or one event for each JSON value on stdin.

use std::{io, path::Path, time::Duration};

use clap::Args;
use fanfare_api::{ApiMessage, json::MessageJson};
use fanfare_client::{Acknowledgement, DEFAULT_SOURCE, EventBuilder, PublishStream, Stored, Wait};
use fanfare_proto::{cloudevents::v1::CloudEvent, v1};
use indicatif::ProgressBar;
use jiff::Timestamp;
use serde::Serialize;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};
use tonic_types::StatusExt;

use crate::{
    event_type::with_suggestion,
    failure::{Exit, Failure},
    output::{Output, json_text},
    session::Session,
    terminal::{is_stdin_piped, print_status, progress_bar},
};

/// The size limit for a file or a value on stdin, which matches the request size limit.
const INPUT_BYTES_MAX: u64 = 4 << 20;
/// Shorter waits for the node are not reported.
const SHORT_WAIT: Duration = Duration::from_millis(300);

#[derive(Args, Debug, Default)]
pub struct PublishArguments {
    /// Event type, such as com.acme.order.paid
    #[arg(value_name = "TYPE")]
    event_type: String,
    /// Event data, as JSON or @FILE [default: one event per line of stdin if it is piped, otherwise no data]
    #[arg(value_name = "JSON|@FILE")]
    data: Option<String>,
    /// Event source, as a URI reference
    #[arg(long, value_name = "URI", default_value = DEFAULT_SOURCE)]
    source: String,
    /// Event subject, which is also the default partition key
    #[arg(long)]
    subject: Option<String>,
    /// Events with the same partition key are delivered in order
    #[arg(long, value_name = "KEY")]
    partition_key: Option<String>,
    /// Event ID; an event with the same source and ID is stored only once [default: a new UUIDv7]
    #[arg(long, conflicts_with = "count")]
    id: Option<String>,
    /// URI of the schema version that the data conforms to
    #[arg(long, value_name = "URI")]
    dataschema: Option<String>,
    /// Publish this many events with the same data, and print a summary
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Events per second, with --count or stdin [default: unlimited]
    #[arg(long, value_name = "PER-SECOND", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
}

impl PublishArguments {
    pub(crate) fn single(event_type: String, data: String) -> Self {
        Self { event_type, data: Some(data), source: DEFAULT_SOURCE.to_owned(), ..Self::default() }
    }
}

pub(crate) async fn run(arguments: PublishArguments, session: &Session) -> Result<(), Failure> {
    let is_stdin = arguments.data.as_deref().map_or_else(is_stdin_piped, |data| data == "-");
    // With --id or --count, stdin is the data of a single event.
    if is_stdin && arguments.id.is_none() && arguments.count.is_none() {
        return Box::pin(publish_lines(&arguments, session)).await;
    }
    if arguments.rate.is_some() && arguments.count.is_none() {
        return Err(Failure::usage(
            "--rate cannot be used with a single event",
            "add --count, or pipe events to stdin",
        ));
    }
    let data = if is_stdin {
        Some(read_file(Path::new("-")).await?)
    } else {
        read_data(arguments.data.as_deref()).await?
    };
    match arguments.count {
        Some(count) => Box::pin(publish_many(&arguments, data.as_deref(), count, session)).await,
        None => publish_one(&arguments, data.as_deref(), session).await,
    }
}

async fn publish_one(
    arguments: &PublishArguments,
    data: Option<&str>,
    session: &Session,
) -> Result<(), Failure> {
    let event = build(arguments, data).map_err(|error| not_json(&error, arguments))?;
    let client = session.connect().await?;
    let (id, started) = (event.id.clone(), Instant::now());
    let attempted = format!("publish {}", arguments.event_type);
    let stored = match client.publish(event).await {
        Ok(stored) => stored,
        Err(status) => {
            let failure = Failure::from_status(&attempted, &status);
            return Err(with_suggestion(failure, [&arguments.event_type], &client).await);
        }
    };
    let v1::PublishResponse { position, duplicate } = stored;
    let v1::Position { partition, offset } = position.unwrap_or_default();
    print_stored(session.output, &id, Stored { partition, offset, duplicate }, started.elapsed())
}

async fn publish_many(
    arguments: &PublishArguments,
    data: Option<&str>,
    count: u64,
    session: &Session,
) -> Result<(), Failure> {
    let mut stream = PublishSession::open(arguments, session).await?;
    for number in 1..=count {
        stream.wait_for_turn().await?;
        let event = build(arguments, data).map_err(|error| not_json(&error, arguments))?;
        stream.send(event, number).await?;
        if stream.fatal_failure.is_some() {
            break;
        }
    }
    stream.finish().await
}

async fn publish_lines(arguments: &PublishArguments, session: &Session) -> Result<(), Failure> {
    let mut stream = PublishSession::open(arguments, session).await?;
    let mut lines = InputLines { input: BufReader::new(tokio::io::stdin()), value: Vec::new(), number: 0 };
    loop {
        let more = tokio::select! {
            biased;
            settled = stream.inner.next(), if stream.inner.outstanding() > 0 => {
                stream.print(settled)?;
                continue;
            }
            more = lines.read() => more?,
        };
        // An empty pipe usually means that the command before it failed. Only an explicit `-` allows empty input.
        if !more && lines.number == 0 && arguments.data.is_none() {
            return Err(Failure::usage(
                "stdin is empty, so nothing was published",
                "pass the event data as an argument",
            ));
        }
        if !more || stream.fatal_failure.is_some() {
            return stream.finish().await;
        }
        let (line, number) = lines.take();
        if line.trim_ascii().is_empty() {
            continue;
        }
        match build_line(arguments, &line) {
            Ok(event) => {
                stream.wait_for_turn().await?;
                stream.send(event, number).await?;
            }
            Err(failure) => stream.record_failure(number, &failure),
        }
    }
}

/// Reads JSON values from stdin: one per line, or indented over several lines as `jq` prints them.
/// Reading is cancel safe.
struct InputLines<R> {
    input: BufReader<R>,
    value: Vec<u8>,
    number: u64,
}

impl<R: AsyncRead + Unpin> InputLines<R> {
    /// Returns true if a value was read. `take` then returns it with the number of its last line.
    async fn read(&mut self) -> Result<bool, Failure> {
        loop {
            let remaining = INPUT_BYTES_MAX.saturating_sub(self.value.len() as u64);
            let read = (&mut self.input).take(remaining).read_until(b'\n', &mut self.value).await;
            let read =
                read.map_err(|error| Failure::new(Exit::Failed, format!("cannot read stdin: {error}"), ""))?;
            self.number += u64::from(read > 0);
            if self.value.len() as u64 >= INPUT_BYTES_MAX {
                let message =
                    format!("line {}: the value is larger than {INPUT_BYTES_MAX} bytes", self.number);
                return Err(Failure::usage(message, "write one JSON value per line"));
            }
            // An indented value starts and ends with a bracket on a line of its own.
            let is_indented = matches!(self.value[..], [b'{' | b'[', b'\r' | b'\n', ..]);
            if read == 0 || !is_indented || matches!(self.value.trim_ascii_end(), [.., b'\n', b'}' | b']']) {
                return Ok(!self.value.is_empty());
            }
        }
    }

    fn take(&mut self) -> (Vec<u8>, u64) {
        (std::mem::take(&mut self.value), self.number)
    }
}

/// A publish stream that prints the outcome of each event.
struct PublishSession<'a> {
    inner: PublishStream,
    arguments: &'a PublishArguments,
    output: Output,
    /// The line number (or position within `--count`) and ID of each in-flight event, by ordinal.
    names: std::collections::HashMap<u64, (u64, String)>,
    committed: u64,
    failed: u64,
    /// The failure that stopped publishing.
    fatal_failure: Option<Failure>,
    started: Instant,
    turns: u64,
    /// With `--count` and table output, a progress bar replaces the line for each event.
    progress: Option<ProgressBar>,
    /// The task that reports when the node is not accepting events.
    _waits: JoinSet<()>,
}

impl<'a> PublishSession<'a> {
    async fn open(arguments: &'a PublishArguments, session: &Session) -> Result<Self, Failure> {
        let client = session.connect().await?;
        let inner = client
            .publish_stream()
            .await
            .map_err(|status| Failure::from_status("open publish stream", &status))?
            .retry_for(session.timeout);
        let mut waits = JoinSet::new();
        waits.spawn(report_waits(inner.waits()));
        Ok(Self {
            inner,
            arguments,
            output: session.output,
            names: std::collections::HashMap::new(),
            committed: 0,
            failed: 0,
            fatal_failure: None,
            started: Instant::now(),
            turns: 0,
            progress: arguments.count.filter(|_| !session.output.is_json()).map(progress_bar),
            _waits: waits,
        })
    }

    /// Waits until `--rate` allows the next event, printing acknowledgements in the meantime.
    async fn wait_for_turn(&mut self) -> Result<(), Failure> {
        let Some(rate) = self.arguments.rate else { return Ok(()) };
        let due = self.started + Duration::from_secs(1).mul_f64(self.turns as f64 / f64::from(rate));
        self.turns += 1;
        loop {
            tokio::select! {
                biased;
                settled = self.inner.next(), if self.inner.outstanding() > 0 => self.print(settled)?,
                () = tokio::time::sleep_until(due) => return Ok(()),
            }
        }
    }

    async fn send(&mut self, event: CloudEvent, number: u64) -> Result<(), Failure> {
        let id = event.id.clone();
        let ordinals = self.inner.send(vec![event]).await.map_err(|status| self.broken(&status))?;
        self.names.insert(ordinals.start, (number, id));
        while let Some(settled) = self.inner.try_next() {
            self.print(Ok(Some(settled)))?;
        }
        Ok(())
    }

    fn record_failure(&mut self, number: u64, failure: &Failure) {
        self.failed += 1;
        failure.report_one(self.output.format(), number);
    }

    fn print(&mut self, settled: Result<Option<Acknowledgement>, tonic::Status>) -> Result<(), Failure> {
        let Some(settled) = settled.map_err(|status| self.broken(&status))? else { return Ok(()) };
        let (number, id) = self.names.remove(&settled.ordinal).unwrap_or_default();
        match settled.outcome {
            Ok(stored) => {
                self.committed += 1;
                let Some(progress) = &self.progress else {
                    return print_stored(self.output, &id, stored, settled.elapsed);
                };
                progress.inc(1);
                Ok(())
            }
            Err(error) => {
                let failure = Failure::from_status(&format!("publish {}", self.arguments.event_type), &error);
                // A retryable error means that the retries timed out. With --count, all events would fail the same way.
                let is_retry_exhausted = error.get_details_retry_info().is_some();
                let is_repeat = self.arguments.count.is_some();
                if is_repeat {
                    self.failed += 1;
                } else {
                    self.record_failure(number, &failure);
                }
                if is_retry_exhausted || is_repeat {
                    self.fatal_failure.get_or_insert(failure);
                }
                Ok(())
            }
        }
    }

    async fn finish(mut self) -> Result<(), Failure> {
        while self.inner.outstanding() > 0 || !self.names.is_empty() {
            let settled = self.inner.next().await;
            self.print(settled)?;
        }
        let seconds = self.started.elapsed().as_secs_f64();
        drop(self.progress);
        let (committed, rate) = (self.committed, self.committed as f64 / seconds);
        print_status(&format!(
            "{committed} published, {} failed in {seconds:.1}s ({rate:.0} events/s)",
            self.failed
        ));
        let failed = format!("{} of {} events were not published", self.failed, self.failed + self.committed);
        match self.fatal_failure {
            Some(cause) => Err(cause.after(&format!("{failed}, and publishing was stopped"))),
            None if self.failed > 0 => Err(Failure::new(Exit::Failed, failed, "")),
            None => Ok(()),
        }
    }

    fn broken(&self, status: &tonic::Status) -> Failure {
        let attempted = format!("publish (after {} committed, {} unknown)", self.committed, self.names.len());
        Failure::from_status(&attempted, status)
    }
}

/// Reports why the node is not accepting events, and how long the CLI will keep retrying.
async fn report_waits(mut waits: watch::Receiver<Option<Wait>>) {
    while waits.changed().await.is_ok() {
        let Some(wait) = waits.borrow_and_update().clone() else { continue };
        if timeout(SHORT_WAIT, waits.wait_for(Option::is_none)).await.is_err() {
            let left = wait.until.saturating_duration_since(Instant::now());
            let until = Timestamp::now().saturating_add(left).expect("a duration has no calendar units");
            print_status(&format!(
                "retrying until {} (--request-timeout) because the node is not accepting events: {}",
                until.strftime("%H:%M:%SZ"),
                wait.why
            ));
        }
    }
}

async fn read_data(data: Option<&str>) -> Result<Option<String>, Failure> {
    match data {
        Some(text) => match text.strip_prefix('@') {
            Some(path) => read_file(Path::new(path)).await.map(Some),
            None => Ok(Some(text.to_owned())),
        },
        None => Ok(None),
    }
}

/// Reads a UTF-8 file of up to 4 MiB. The path `-` means stdin.
pub(crate) async fn read_file(path: &Path) -> Result<String, Failure> {
    let read = async {
        let input: Box<dyn AsyncRead + Unpin + Send> = match path.to_str() {
            Some("-") => Box::new(tokio::io::stdin()),
            _ => Box::new(tokio::fs::File::open(path).await?),
        };
        let mut text = String::new();
        input.take(INPUT_BYTES_MAX + 1).read_to_string(&mut text).await?;
        if text.len() as u64 > INPUT_BYTES_MAX {
            return Err(io::Error::other(format!("it is larger than {INPUT_BYTES_MAX} bytes")));
        }
        Ok(text)
    };
    read.await
        .map_err(|error: io::Error| Failure::usage(format!("cannot read {}: {error}", path.display()), ""))
}

fn build_line(arguments: &PublishArguments, line: &[u8]) -> Result<CloudEvent, Failure> {
    let text = str::from_utf8(line.trim_ascii()).map_err(|error| {
        Failure::usage(format!("the data is not UTF-8: {error}"), "convert the input, for example with iconv")
    })?;
    build(arguments, Some(text)).map_err(|error| not_json(&error, arguments))
}

fn build(arguments: &PublishArguments, data: Option<&str>) -> Result<CloudEvent, serde_json::Error> {
    let mut builder = EventBuilder::new(&arguments.event_type).source(&arguments.source);
    if let Some(id) = &arguments.id {
        builder = builder.id(id);
    }
    if let Some(subject) = &arguments.subject {
        builder = builder.subject(subject);
    }
    if let Some(key) = &arguments.partition_key {
        builder = builder.partition_key(key);
    }
    if let Some(uri) = &arguments.dataschema {
        builder = builder.dataschema(uri);
    }
    if let Some(data) = data {
        builder = builder.json(data)?;
    }
    Ok(builder.build())
}

fn not_json(error: &serde_json::Error, arguments: &PublishArguments) -> Failure {
    let hint = match arguments.data.as_deref().filter(|data| *data != "-" && !data.starts_with('@')) {
        Some(data)
            if Path::new(data).extension().is_some_and(|end| end == "json") || Path::new(data).is_file() =>
        {
            format!("to read the data from a file, write @{data}")
        }
        Some(_) => "put the JSON in single quotes, as in '{\"total\": 42}'".to_owned(),
        None => String::new(),
    };
    Failure::usage(format!("the data is not valid JSON: {error}"), hint)
}

/// The publish response, plus the event ID, which the CLI may have generated.
#[derive(Serialize)]
struct Published<'a> {
    id: &'a str,
    #[serde(flatten)]
    response: MessageJson<'a>,
}

fn print_stored(output: Output, id: &str, stored: Stored, elapsed: Duration) -> Result<(), Failure> {
    let Stored { partition, offset, duplicate } = stored;
    let elapsed_ms = elapsed.as_secs_f64() * 1000.0;
    if output.is_json() {
        let response = v1::PublishResponse { position: Some(v1::Position { partition, offset }), duplicate };
        return output.line(&json_text(&Published { id, response: MessageJson(&response.to_dynamic()) }));
    }
    let note = if duplicate { " (duplicate, already stored)" } else { "" };
    output.line(&format!("{partition}@{offset}  id={id}  committed in {elapsed_ms:.1} ms{note}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stdin_has_one_value_per_line_or_indented_values() {
        let input = "{\"a\":1}\n{\"broken\n{\n  \"b\": {\n  }\n}\n7";
        let mut lines = InputLines { input: BufReader::new(input.as_bytes()), value: Vec::new(), number: 0 };
        for (value, line) in
            [("{\"a\":1}\n", 1), ("{\"broken\n", 2), ("{\n  \"b\": {\n  }\n}\n", 6), ("7", 7)]
        {
            assert!(lines.read().await.unwrap());
            assert_eq!(lines.take(), (value.into(), line));
        }
        assert!(!lines.read().await.unwrap());
    }

    #[test]
    fn a_line_that_is_not_utf8_is_rejected() {
        let arguments = PublishArguments::default();
        assert!(build_line(&arguments, "{\"a\":\"Müller\"}\n".as_bytes()).is_ok());
        let failure = build_line(&arguments, b"{\"a\":\"M\xfcller\"}\n").unwrap_err();
        assert!(failure.summary().contains("not UTF-8"));
    }

    #[test]
    fn a_file_name_as_data_suggests_the_at_sign() {
        let failure = |data: &str| {
            let arguments = PublishArguments::single("t".to_owned(), data.to_owned());
            format!("{:?}", not_json(&build(&arguments, Some(data)).unwrap_err(), &arguments))
        };
        assert!(failure("order.json").contains("write @order.json"));
        assert!(failure("{total: 4.2}").contains("single quotes"));
    }
}
