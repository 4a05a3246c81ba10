//! Parses and validates the configuration, including overrides from the environment.

use std::{
    ffi::OsString,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use fanfare_delivery::DeliveryOptions;
use fanfare_edge::CONNECTION_BYTES_MIN;
use http::Uri;
use toml::{Table, Value};

use super::{Config, error::ConfigError, units::Span};

/// Loads the configuration from `file` and the process environment, then applies the `--data-dir` and `--listen` flags.
///
/// # Errors
/// As [`load`].
pub(crate) fn configuration(
    file: Option<&Path>,
    data_dir: Option<PathBuf>,
    listen: Option<SocketAddr>,
) -> Result<Config, ConfigError> {
    let overrides = [
        data_dir.map(|path| ("FANFARE_NODE__DATA_DIR".into(), path.into())),
        listen.map(|address| ("FANFARE_LISTEN__GRPC".into(), address.to_string().into())),
    ];
    load(file, std::env::vars_os().chain(overrides.into_iter().flatten()))
}

/// Applies `file` and then the `FANFARE_SECTION__KEY` variables in `environment` to the defaults.
///
/// # Errors
/// If the file is unreadable, a key is unknown, a value is malformed, or values contradict each other.
pub(super) fn load(
    file: Option<&Path>,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Config, ConfigError> {
    let mut table = match file {
        None => Table::new(),
        Some(path) => read(path)?,
    };
    for (name, value) in environment {
        let name = name.to_string_lossy();
        if let Some(path) = name.strip_prefix("FANFARE_").filter(|path| path.contains("__")) {
            let value = value.into_string().map_err(|_| ConfigError::Parse {
                origin: name.to_string(),
                problem: "the value is not valid UTF-8".into(),
            })?;
            overlay(&mut table, &name, &path.to_lowercase(), &value)?;
        }
    }
    let config: Config = Value::Table(table).try_into().map_err(|error: toml::de::Error| {
        ConfigError::Parse { origin: "configuration".into(), problem: with_suggestion(error.message()) }
    })?;
    check(&config)?;
    Ok(config)
}

fn read(path: &Path) -> Result<Table, ConfigError> {
    let text = fs::read_to_string(path)
        .map_err(|source| ConfigError::Read { path: path.display().to_string(), source })?;
    let at = |error: &toml::de::Error| {
        let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
        format!("{}:{line}", path.display())
    };
    // Parse into `Config` first, only so that errors have a line number.
    toml::from_str::<Config>(&text).map_err(|error| ConfigError::Parse {
        origin: at(&error),
        problem: with_suggestion(error.message()),
    })?;
    toml::from_str(&text)
        .map_err(|error| ConfigError::Parse { origin: at(&error), problem: error.message().to_owned() })
}

/// Sets the value at `path`, which consists of section names and a key, separated by `__`.
fn overlay(table: &mut Table, name: &str, path: &str, value: &str) -> Result<(), ConfigError> {
    let (mut table, mut rest) = (table, path);
    while let Some((section, inner)) = rest.split_once("__") {
        let entry = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        let Value::Table(entry) = entry else {
            let problem = format!("{section} is not a section");
            return Err(ConfigError::Parse { origin: name.to_owned(), problem });
        };
        (table, rest) = (entry, inner);
    }
    // Values such as `12` and `true` are valid TOML. Anything else, such as `4h`, is treated as a string.
    let parsed = toml::from_str::<Table>(&format!("value = {value}")).ok();
    let value = parsed.and_then(|mut table| table.remove("value")).unwrap_or_else(|| value.into());
    table.insert(rest.to_owned(), value);
    Ok(())
}

/// Adds the closest known key to serde's error about an unknown key.
fn with_suggestion(message: &str) -> String {
    let mut quoted = message.split('`').skip(1).step_by(2);
    match quoted.next() {
        Some(unknown) if message.starts_with("unknown field") => {
            let nearest = quoted
                .map(|known| (strsim::damerau_levenshtein(unknown, known), known))
                .min()
                .filter(|(distance, _)| *distance <= 3);
            match nearest {
                Some((_, known)) => format!("unknown key `{unknown}`: did you mean `{known}`?"),
                None => message.replacen("unknown field", "unknown key", 1),
            }
        }
        _ => message.to_owned(),
    }
}

fn check(config: &Config) -> Result<(), ConfigError> {
    check_listen(config)?;
    config.cluster.check(config.listen.peers)?;
    if !(1..=1024).contains(&config.publish.partitions) {
        return reject(
            "publish.partitions",
            config.publish.partitions.to_string(),
            "must be between 1 and 1024",
        );
    }
    if !(1 << 20..=1 << 30).contains(&config.storage.segment_bytes.0) {
        return reject(
            "storage.segment_bytes",
            config.storage.segment_bytes.to_string(),
            "must be between 1MiB and 1GiB",
        );
    }
    if config.limits.event_bytes_max > config.limits.request_bytes_max {
        return reject(
            "limits.event_bytes_max",
            config.limits.event_bytes_max.to_string(),
            "must not exceed limits.request_bytes_max",
        );
    }
    if config.limits.request_bytes_max > config.publish.queue_bytes_max {
        return reject(
            "publish.queue_bytes_max",
            config.publish.queue_bytes_max.to_string(),
            "must be at least limits.request_bytes_max, so that a whole request fits",
        );
    }
    if config.limits.dead_letter_bytes_max > config.storage.dead_letter_retention_bytes {
        return reject(
            "limits.dead_letter_bytes_max",
            config.limits.dead_letter_bytes_max.to_string(),
            "must not exceed storage.dead_letter_retention_bytes",
        );
    }
    if !(1..=100).contains(&config.limits.retained_percent) {
        let value = config.limits.retained_percent.to_string();
        return reject("limits.retained_percent", value, "must be between 1 and 100");
    }
    let changes = &config.limits.changes;
    for (key, value) in [
        ("limits.changes.per_second", changes.per_second as usize),
        ("limits.changes.burst", changes.burst as usize),
        ("limits.changes.running_max", changes.running_max),
    ] {
        if value == 0 {
            return reject(key, "0".into(), "must be at least 1");
        }
    }
    // Dead letters are deleted in whole segments, and their accounted size can lag by up to 16 MiB of other data.
    if config.limits.dead_letter_bytes_max.0 < config.storage.segment_bytes.0 + (32 << 20) {
        return reject(
            "limits.dead_letter_bytes_max",
            config.limits.dead_letter_bytes_max.to_string(),
            "must be at least storage.segment_bytes plus 32MiB; with less, an account that reaches the limit \
                 could never free space",
        );
    }
    check_delivery(config)?;
    check_sandbox(config)?;
    if config.activity.retention_bytes.0 < 32 << 20 {
        return reject(
            "activity.retention_bytes",
            config.activity.retention_bytes.to_string(),
            "must be at least 32MiB",
        );
    }
    if config.sinks.connections_max < 2 {
        let value = config.sinks.connections_max.to_string();
        return reject(
            "sinks.connections_max",
            value,
            "must be at least 2, so that one account cannot use them all",
        );
    }
    if config.sinks.account_connections_max == 0 {
        return reject("sinks.account_connections_max", "0".into(), "must be at least 1");
    }
    Ok(())
}

fn check_sandbox(config: &Config) -> Result<(), ConfigError> {
    let (workers, memory) = (config.sandbox.workers, config.sandbox.worker_memory_bytes);
    if workers < 2 {
        return reject(
            "sandbox.workers",
            workers.to_string(),
            "must be at least 2, so that one account cannot use them all",
        );
    }
    if memory.0 < 128 << 20 {
        return reject("sandbox.worker_memory_bytes", memory.to_string(), "must be at least 128MiB");
    }
    Ok(())
}

fn check_delivery(config: &Config) -> Result<(), ConfigError> {
    let delivery = &config.delivery;
    if !(1..=DeliveryOptions::WINDOW_EVENTS_MAX).contains(&delivery.window_events) {
        return reject(
            "delivery.window_events",
            delivery.window_events.to_string(),
            "must be between 1 and 4096",
        );
    }
    // A quarter of this memory is reserved for single events, and the largest event must fit in it.
    let sinks = &config.sinks;
    if sinks.account_memory_bytes.0 / 8 < config.limits.event_bytes_max.0 {
        let value = sinks.account_memory_bytes.to_string();
        let problem = "must be at least eight times limits.event_bytes_max";
        return reject("sinks.account_memory_bytes", value, problem);
    }
    if sinks.account_memory_bytes > sinks.memory_bytes {
        let value = sinks.memory_bytes.to_string();
        return reject("sinks.memory_bytes", value, "must be at least sinks.account_memory_bytes");
    }
    if delivery.sink_concurrency == 0 {
        return reject("delivery.sink_concurrency", "0".into(), "must be at least 1");
    }
    if delivery.parked_keys_max > DeliveryOptions::PARKED_KEYS_MAX {
        let value = delivery.parked_keys_max.to_string();
        return reject("delivery.parked_keys_max", value, "must not exceed 65536");
    }
    if !(1.0..=10.0).contains(&delivery.retry_factor) {
        return reject(
            "delivery.retry_factor",
            delivery.retry_factor.to_string(),
            "must be between 1.0 and 10.0",
        );
    }
    Ok(())
}

fn check_listen(config: &Config) -> Result<(), ConfigError> {
    let listen = &config.listen;
    let is_named = |path: &Path| !path.as_os_str().is_empty();
    match (is_named(&listen.tls.certificate), is_named(&listen.tls.private_key)) {
        (true, false) => {
            return reject(
                "listen.tls.private_key",
                "\"\"".into(),
                "is required when listen.tls.certificate is set",
            );
        }
        (false, true) => {
            return reject(
                "listen.tls.certificate",
                "\"\"".into(),
                "is required when listen.tls.private_key is set",
            );
        }
        _ => {}
    }
    if !listen.grpc.ip().is_loopback() && listen.tls.files().is_none() && !listen.allow_plaintext {
        return reject(
            "listen.grpc",
            listen.grpc.to_string(),
            "API keys would cross the network unencrypted. Set listen.tls.certificate and \
                 listen.tls.private_key, listen on 127.0.0.1 behind a TLS proxy, or set listen.allow_plaintext = \
                 true",
        );
    }
    let public_url = listen.public_url.parse::<Uri>();
    let is_base = |url: &Uri| {
        matches!(url.scheme_str(), Some("http" | "https")) && url.path() == "/" && url.query().is_none()
    };
    if !listen.public_url.is_empty() && !public_url.is_ok_and(|url| is_base(&url)) {
        let url = format!("{:?}", listen.public_url);
        return reject(
            "listen.public_url",
            url,
            "must be empty or a URL without a path, such as https://events.example.com",
        );
    }
    if listen.connections_max == 0 {
        return reject("listen.connections_max", "0".into(), "must be at least 1");
    }
    if listen.requests_max == 0 {
        return reject("listen.requests_max", "0".into(), "must be at least 1");
    }
    if listen.idle_timeout < Span::seconds(1) {
        return reject("listen.idle_timeout", listen.idle_timeout.to_string(), "must be at least 1s");
    }
    if listen.window_bytes_max.as_usize() / listen.connections_max < CONNECTION_BYTES_MIN {
        return reject(
            "listen.window_bytes_max",
            listen.window_bytes_max.to_string(),
            "must be at least 80KiB times listen.connections_max",
        );
    }
    if config.limits.request_bytes_max.0.saturating_mul(2) > listen.arriving_bytes_max.0 {
        return reject(
            "listen.arriving_bytes_max",
            listen.arriving_bytes_max.to_string(),
            "must be at least twice limits.request_bytes_max",
        );
    }
    Ok(())
}

fn reject(key: &'static str, value: String, problem: &'static str) -> Result<(), ConfigError> {
    Err(ConfigError::Value { key, value, problem })
}
