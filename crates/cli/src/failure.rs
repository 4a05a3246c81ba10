//! Reports a failed command: what failed, why, and what to do next.
//!
//! This is the only place that turns a gRPC status into a message, a hint and an exit code.

use std::{error::Error as _, io, process::ExitCode};

use anstyle::AnsiColor;
use fanfare_client::{ConnectError, TlsError};
use serde_json::json;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::{
    context::ContextError,
    terminal::{Format, print_labelled, print_status},
};

/// Exit codes. 0 is success; clap itself exits with 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Any failure that has no code of its own.
    Failed = 1,
    /// The arguments or the input are invalid, whether the CLI or the node detected it.
    Usage = 2,
    /// The resource does not exist.
    NotFound = 3,
    /// The resource already exists, was changed concurrently, or is in the wrong state.
    Conflict = 4,
    /// The node is unreachable or overloaded, or the request timed out.
    Unavailable = 5,
    /// The API key is missing, is invalid, or lacks permission.
    Auth = 6,
}

/// The message, reason and next step of a failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    exit: Exit,
    message: String,
    /// The server's error reason in `SCREAMING_CASE`, if it returned one.
    reason: Option<String>,
    details: Vec<String>,
    /// What to do next. Empty if the message already says everything.
    next: String,
    /// Set if stdout is a closed pipe, which is not reported.
    silent: bool,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
            reason: None,
            details: Vec::new(),
            next: next.into(),
            silent: false,
        }
    }

    pub(crate) fn usage(message: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message, next)
    }

    /// Converts a gRPC status to a failure. `attempted` is the action that failed, such as "create sink".
    pub(crate) fn from_status(attempted: &str, status: &Status) -> Self {
        let details = status.get_error_details();
        let reason = details.error_info().map(|info| info.reason.clone()).filter(|reason| !reason.is_empty());
        let lost = is_transport(status);
        let message = format!("{attempted}: {}", message_of(status));
        let mut lines = detail_lines(&details);
        // Omit details that the message already contains, with or without their field prefix.
        lines.retain(|line| {
            let what = line.split_once(": ").map_or(line.as_str(), |(_, what)| what);
            !message.contains(what)
        });
        let code = if lost { Code::Unavailable } else { status.code() };
        Self {
            exit: exit_of(code),
            message,
            next: next_step(code, reason.as_deref().unwrap_or_default()).to_owned(),
            details: lines,
            reason,
            silent: false,
        }
    }

    /// Returns the failure for a response that lacks a required field.
    pub(crate) fn incomplete(attempted: &str) -> Self {
        let message = format!("{attempted}: the response is incomplete");
        Self::new(Exit::Failed, message, "use the same Fanfare version as the node")
    }

    pub(crate) fn from_connect(error: ConnectError) -> Self {
        let (exit, next) = match &error {
            ConnectError::Address { .. } => {
                (Exit::Usage, "pass --addr as https://HOST:PORT or http://HOST:PORT")
            }
            ConnectError::MixedSchemes { .. } => {
                (Exit::Usage, "use the same scheme, https:// or http://, for all addresses")
            }
            ConnectError::Key => (Exit::Usage, "check the key: it must be printable ASCII without spaces"),
            ConnectError::InvalidCaFile => {
                (Exit::Usage, "pass a PEM file of CA certificates with --ca or FANFARE_CA")
            }
            ConnectError::Unreachable { .. } => (
                Exit::Unavailable,
                "start a node with `fanfare dev`, or set the address with --addr or FANFARE_ADDR",
            ),
            ConnectError::Encrypted { .. } => (Exit::Usage, "use https:// instead of http:// in the address"),
            ConnectError::UnexpectedResponse { .. } => (
                Exit::Unavailable,
                "check that this is the node's gRPC port, and use https:// if it has TLS enabled",
            ),
            ConnectError::Tls { source, .. } => tls_next_step(source),
        };
        Self::new(exit, with_sources(&error), next)
    }

    pub(crate) fn from_context(error: &ContextError) -> Self {
        let (exit, next) = match error {
            ContextError::NoHome => {
                (Exit::Failed, "set FANFARE_CONTEXT_FILE, or pass --addr and --key".into())
            }
            ContextError::Read { path, .. } | ContextError::Write { path, .. } => (
                Exit::Failed,
                format!(
                    "check the permissions of {}, or set FANFARE_CONTEXT_FILE to another file",
                    path.display()
                ),
            ),
            ContextError::Parse { path, .. } => (
                Exit::Failed,
                format!(
                    "fix or remove {}; it needs current = \"NAME\" and a [contexts.NAME] table with addr and key",
                    path.display()
                ),
            ),
            ContextError::Unknown { .. } => (
                Exit::NotFound,
                "run `fanfare context list`, or add the context with `fanfare context add`".into(),
            ),
            ContextError::Exists { .. } => {
                (Exit::Conflict, "choose another name, or overwrite it with --replace".into())
            }
            ContextError::Name { .. } => (Exit::Usage, "choose a name such as prod".into()),
        };
        Self::new(exit, with_sources(error), next)
    }

    pub(crate) fn from_output(error: io::Error) -> Self {
        let silent = error.kind() == io::ErrorKind::BrokenPipe;
        let failure = Self::new(Exit::Failed, format!("write to stdout: {error}"), "");
        Self { silent, ..failure }
    }

    pub(crate) fn exit(&self) -> Exit {
        self.exit
    }

    /// Prefixes the message with `what`, which describes the larger operation that failed as a result.
    pub(crate) fn after(self, what: &str) -> Self {
        Self { message: format!("{what}: {}", self.message), ..self }
    }

    /// Replaces the hint if the failure has this exit code.
    pub(crate) fn or_next(self, exit: Exit, next: impl FnOnce() -> String) -> Self {
        if self.exit == exit { Self { next: next(), ..self } } else { self }
    }

    /// Prints the failure of one input line to stderr.
    pub(crate) fn report_one(&self, format: Format, line: u64) {
        match format {
            Format::Json => print_status(&self.as_json(Some(line))),
            Format::Table => print_status(&format!("line {line}: {}", self.summary())),
        }
    }

    /// Returns the message, reason and details on one line, for use in lists of failures.
    pub(crate) fn summary(&self) -> String {
        let reason = self.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        let details = self.details.iter().map(|detail| format!("; {detail}")).collect::<String>();
        format!("{}{reason}{details}", self.message)
    }

    /// Prints the failure to stderr and returns the exit code.
    pub(crate) fn report(&self, format: Format) -> ExitCode {
        if self.silent {
            return ExitCode::SUCCESS;
        }
        match format {
            Format::Json => print_status(&self.as_json(None)),
            Format::Table => self.print(),
        }
        ExitCode::from(self.exit as u8)
    }

    fn print(&self) {
        let reason = self.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        print_labelled("error: ", AnsiColor::Red.on_default().bold(), &format!("{}{reason}", self.message));
        for detail in &self.details {
            print_status(&format!("  {detail}"));
        }
        if !self.next.is_empty() {
            print_labelled("next: ", AnsiColor::Cyan.on_default().bold(), &self.next);
        }
    }

    fn as_json(&self, line: Option<u64>) -> String {
        let mut error = json!({
            "exit": self.exit as u8,
            "reason": self.reason,
            "message": self.message,
            "details": self.details,
            "next": Some(&self.next).filter(|next| !next.is_empty()),
        });
        if let Some(line) = line {
            error["line"] = line.into();
        }
        json!({ "error": error }).to_string()
    }
}

fn exit_of(code: Code) -> Exit {
    match code {
        Code::InvalidArgument => Exit::Usage,
        Code::NotFound => Exit::NotFound,
        Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted | Code::OutOfRange => Exit::Conflict,
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted => Exit::Unavailable,
        Code::Unauthenticated | Code::PermissionDenied => Exit::Auth,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::Unimplemented
        | Code::Internal
        | Code::DataLoss => Exit::Failed,
    }
}

/// Returns the exit code and hint for a failed TLS handshake.
fn tls_next_step(error: &TlsError) -> (Exit, &'static str) {
    match error {
        TlsError::Plaintext => (
            Exit::Usage,
            "enable TLS on the node (listen.tls), or use http://, which sends the API key unencrypted",
        ),
        TlsError::UnknownIssuer => {
            (Exit::Failed, "pass the CA that signed the node's certificate with --ca or FANFARE_CA")
        }
        TlsError::WrongName(_) => (
            Exit::Failed,
            "connect with a host name from the certificate, or add this name to its subjectAltName",
        ),
        TlsError::Expired(_) => (Exit::Failed, "install a new certificate on the node; no restart is needed"),
        TlsError::Certificate(_) => (
            Exit::Failed,
            "check that the node has a CA-signed server certificate, and that this machine's clock is correct",
        ),
        TlsError::Handshake(_) | TlsError::Timeout => {
            (Exit::Unavailable, "check that this is the node's gRPC port, and that no proxy intercepts TLS")
        }
    }
}

/// Returns a hint, or an empty string if there is nothing to add to the node's message.
fn next_step(code: Code, reason: &str) -> &'static str {
    match (reason, code) {
        ("EVENT_TYPE_UNKNOWN", _) => {
            "run `fanfare type list`, or create the type with `fanfare type create NAME`"
        }
        ("SCHEMA_VIOLATION", _) => {
            "find the schema with `fanfare type get TYPE`, and print it with `fanfare schema get ID --version 0`"
        }
        ("ETAG_MISMATCH", _) | (_, Code::Aborted) => {
            "the resource was changed concurrently; review it and try again"
        }
        ("EVENTS_PENDING", _) => "wait until they are delivered, or add --yes to discard them",
        ("EVENT_TOO_LARGE", _) => "store the large data elsewhere and publish a reference to it",
        ("NO_LEADER", _) => {
            "try again shortly; publishing with the same --id and --source does not create a duplicate"
        }
        ("DISK_FULL", _) => {
            "free disk space on the node, or lower storage.retention or storage.retention_bytes"
        }
        (
            "SINKS_LIMIT"
            | "SUBSCRIPTIONS_LIMIT"
            | "EVENT_TYPES_LIMIT"
            | "SCHEMAS_LIMIT"
            | "BYTES_OF_SCHEMA_DOCUMENTS_LIMIT",
            _,
        ) => "delete unused resources, or ask an operator to raise the limit with `fanfare account limits`",
        ("RETAINED_BYTES_LIMIT", _) => {
            "clear the delivery backlog, publish less, or raise limits.retained_percent"
        }
        ("SINK_UNKNOWN", _) => "run `fanfare sink list` to see the existing sinks",
        ("SUBSCRIPTION_UNKNOWN", _) => "run `fanfare subscription list` to see the existing subscriptions",
        ("SCHEMA_UNKNOWN", _) => "run `fanfare schema list` to see the existing schemas",
        ("DEAD_LETTER_UNKNOWN", _) => "run `fanfare deadletter list` to see the existing dead letters",
        ("REDRIVE_UNKNOWN", _) => "run `fanfare deadletter redrives` to see recent redrives",
        ("OFFSET_AHEAD", _) => "use an existing offset, or --from latest to start with the next event",
        (_, Code::OutOfRange) => "use --from earliest to start with the oldest retained event",
        (_, Code::Unavailable) => "check that the node is running, and try again",
        (_, Code::DeadlineExceeded) => {
            "the request may have succeeded; check before you retry, or increase --request-timeout"
        }
        (_, Code::Unauthenticated) => {
            "pass an API key with --key or FANFARE_KEY; a context's key is sent only to that context's address"
        }
        (_, Code::PermissionDenied) => "run `fanfare key create --help` to see what each role can do",
        (_, Code::Unimplemented) => "use the same Fanfare version as the node",
        (_, Code::DataLoss) => "stored data is corrupt; ask the operator to check the node's log",
        (_, Code::Unknown | Code::Internal) => "check the node's log for details",
        _ => "",
    }
}

fn detail_lines(details: &ErrorDetails) -> Vec<String> {
    let mut lines = Vec::new();
    for violation in details.bad_request().iter().flat_map(|bad| &bad.field_violations) {
        // An empty JSON pointer refers to the whole value.
        match violation.field.as_str() {
            "" => lines.push(violation.description.clone()),
            field => lines.push(format!("{field}: {}", violation.description)),
        }
    }
    for violation in details.precondition_failure().iter().flat_map(|failure| &failure.violations) {
        lines.push(format!("{}: {}", violation.subject, violation.description));
    }
    for violation in details.quota_failure().iter().flat_map(|failure| &failure.violations) {
        lines.push(format!("{}: {}", violation.subject, violation.description));
    }
    if let Some(resource) = details.resource_info() {
        lines.push(format!("{} {}", resource.resource_type, resource.resource_name));
    }
    if let Some(info) = details.error_info() {
        let mut metadata: Vec<_> =
            info.metadata.iter().map(|(name, value)| format!("{name} = {value}")).collect();
        metadata.sort();
        lines.extend(metadata);
    }
    if let Some(delay) = details.retry_info().and_then(|info| info.retry_delay) {
        lines.push(format!("retry after {} ms", delay.as_millis()));
    }
    lines
}

/// Returns true if the status comes from a connection failure rather than from the node.
fn is_transport(status: &Status) -> bool {
    let first = status.source();
    std::iter::successors(first, |&error| error.source())
        .any(|error| error.is::<tonic::transport::Error>() || error.is::<hyper::Error>())
}

fn message_of(status: &Status) -> String {
    match (status.message(), status.source()) {
        ("", None) => status.code().description().to_owned(),
        ("", Some(source)) => with_sources(source),
        // The useful message is the source below "transport error".
        (_, Some(source)) if is_transport(status) => {
            let cause = source.source().unwrap_or(source);
            format!("the connection was lost: {}", with_sources(cause))
        }
        (message, _) => message.to_owned(),
    }
}

fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests;
