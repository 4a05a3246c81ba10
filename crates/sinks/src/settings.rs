//! Validates, stores and redacts the settings of any kind of sink, based on the field options in `sink.proto`.

mod masking;

use fanfare_api::{
    ApiMessage, FieldExt, json,
    reflect::{DynamicMessage, FieldDescriptor, ReflectMessage, Value},
};
use fanfare_model::{Secret, SinkConfig};
use fanfare_proto::v1::{self, StringFormat, sink::Kind};

use crate::ConfigError;

/// Which secrets a response contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reveal {
    /// No secrets.
    Nothing,
    /// The secrets that the server may have generated: sensitive fields that are neither input-only nor output-only.
    GeneratedSecrets,
}

/// Returns the names of all sink kinds.
#[must_use]
pub fn kind_names() -> Vec<String> {
    fanfare_api::sink_kinds().iter().map(|kind| kind.name().to_owned()).collect()
}

/// Returns stored settings, including their secrets.
///
/// # Errors
/// Fails if the kind or one of the settings is unknown to this binary.
pub fn decode(config: &SinkConfig) -> Result<Kind, ConfigError> {
    let visible = config.visible.iter().map(|(name, text)| (name, text.as_str()));
    let hidden = config.hidden.iter().map(|(name, secret)| (name, secret.expose()));
    let members: Vec<_> = visible.chain(hidden).map(|(name, text)| format!("{name:?}:{text}")).collect();
    let document = format!("{{{:?}:{{{}}}}}", config.kind, members.join(","));
    let (sink, _) = json::parse_patch(&v1::Sink::descriptor(), document.as_bytes())
        .map_err(|error| ConfigError::new(error.field, error.problem))?;
    v1::Sink::from_dynamic(&sink)
        .kind
        .ok_or_else(|| ConfigError::new(&config.kind, "is not a known sink kind"))
}

/// Returns stored settings as a response shows them, or `None` if [`decode`] fails.
#[must_use]
pub fn redacted(config: &SinkConfig, reveal: Reveal) -> Option<Kind> {
    let (kind, mut settings) = split(decode(config).ok()?);
    redact(&mut settings, reveal);
    Some(join(&kind, settings))
}

/// Converts settings to their stored form.
pub(crate) fn encode(settings: Kind) -> SinkConfig {
    let (kind, settings) = split(settings);
    let format_version = kind.format_version().max(format_version(&settings));
    let mut config = SinkConfig { kind: kind.name().to_owned(), format_version, ..SinkConfig::default() };
    for (field, value) in settings.fields() {
        let (name, text) = (field.name().to_owned(), json::to_stored_json(&field, value).to_string());
        if is_hidden(&field) {
            config.hidden.insert(name, Secret::new(text));
        } else {
            config.visible.insert(name, text);
        }
        if field.format() == StringFormat::Url && config.host.is_none() {
            config.host =
                value.as_str().and_then(|url| Some(url::Url::parse(url).ok()?.host_str()?.to_owned()));
        }
    }
    config
}

/// Validates the settings in a request against their field options. Output-only fields and masked URLs are taken from
/// `stored`, which holds the old settings in an update.
pub(crate) fn validate(given: Kind, stored: Option<Kind>) -> Result<Kind, ConfigError> {
    let (kind, mut settings) = split(given);
    let stored = stored.map(split).filter(|(stored_kind, _)| *stored_kind == kind);
    validate_message(kind.name(), &mut settings, stored.as_ref().map(|(_, stored)| stored))?;
    Ok(join(&kind, settings))
}

/// Returns the value of the first setting, which identifies the destination in an in-memory network.
pub(crate) fn destination(settings: Kind) -> String {
    let (_, settings) = split(settings);
    settings.fields().find_map(|(_, value)| value.as_str()).unwrap_or_default().to_owned()
}

fn validate_message(
    prefix: &str,
    message: &mut DynamicMessage,
    stored: Option<&DynamicMessage>,
) -> Result<(), ConfigError> {
    for field in message.descriptor().fields() {
        let path = format!("{prefix}.{}", field.name());
        let old = stored.filter(|stored| stored.has_field(&field)).map(|stored| stored.get_field(&field));
        if field.is_output_only() {
            match old {
                Some(old) => message.set_field(&field, old.into_owned()),
                None => message.clear_field(&field),
            }
        } else if message.has_field(&field) && message.get_field(&field).as_str() != Some("") {
            validate_value(&path, &field, message.get_field_mut(&field), old.as_deref())?;
        } else if field.is_mandatory() {
            return Err(ConfigError::new(path, "is required"));
        } else {
            message.clear_field(&field);
        }
    }
    Ok(())
}

fn validate_value(
    path: &str,
    field: &FieldDescriptor,
    value: &mut Value,
    stored: Option<&Value>,
) -> Result<(), ConfigError> {
    let invalid = |problem: &str| Err(ConfigError::new(path, problem));
    match value {
        Value::String(url) if field.format() == StringFormat::Url && masking::is_masked(url) => {
            let Some(stored) =
                stored.and_then(Value::as_str).filter(|stored| masking::masked(stored) == *url)
            else {
                return invalid("contains *** in place of a credential: send the complete URL");
            };
            stored.clone_into(url);
            Ok(())
        }
        Value::String(text) if text.len() > field.bytes_max() => {
            invalid(&format!("has {} bytes, but the limit is {}", text.len(), field.bytes_max()))
        }
        Value::EnumNumber(number)
            if field.kind().as_enum().is_some_and(|values| values.get_value(*number).is_none()) =>
        {
            invalid(&format!("has the unknown value {number}"))
        }
        Value::Message(message) => validate_message(path, message, stored.and_then(Value::as_message)),
        Value::List(items) => items
            .iter_mut()
            .enumerate()
            .try_for_each(|(index, item)| validate_value(&format!("{path}[{index}]"), field, item, None)),
        _ => Ok(()),
    }
}

fn redact(message: &mut DynamicMessage, reveal: Reveal) {
    for field in message.descriptor().fields() {
        let is_revealed = reveal == Reveal::GeneratedSecrets && !field.is_output_only();
        if field.is_input_only() || (field.is_sensitive() && !is_revealed) {
            message.clear_field(&field);
        } else if message.has_field(&field) {
            redact_value(&field, message.get_field_mut(&field), reveal);
        }
    }
}

fn redact_value(field: &FieldDescriptor, value: &mut Value, reveal: Reveal) {
    match value {
        Value::String(url) if field.format() == StringFormat::Url => *url = masking::masked(url),
        Value::Message(message) => redact(message, reveal),
        Value::List(items) => items.iter_mut().for_each(|item| redact_value(field, item, reveal)),
        _ => {}
    }
}

/// Returns true if logs and audit records must omit the field's value. A URL may be a secret, and PEM documents are
/// large.
fn is_hidden(field: &FieldDescriptor) -> bool {
    field.is_sensitive()
        || field.format() != StringFormat::Unspecified
        || field.kind().as_message().is_some_and(|message| message.fields().any(|field| is_hidden(&field)))
}

/// Returns the highest format version that any field set in `message` declares.
fn format_version(message: &DynamicMessage) -> u32 {
    let versions = message.fields().flat_map(|(field, value)| {
        let items = value.as_list().unwrap_or_else(|| std::slice::from_ref(value));
        items.iter().filter_map(Value::as_message).map(format_version).chain([field.format_version()])
    });
    versions.max().unwrap_or(0)
}

fn split(settings: Kind) -> (FieldDescriptor, DynamicMessage) {
    fanfare_api::sink_kind(&v1::Sink { kind: Some(settings), ..v1::Sink::default() })
        .expect("the kind is set")
}

fn join(kind: &FieldDescriptor, settings: DynamicMessage) -> Kind {
    let mut sink = DynamicMessage::new(v1::Sink::descriptor());
    sink.set_field(kind, Value::Message(settings));
    v1::Sink::from_dynamic(&sink).kind.expect("the kind is set")
}

#[cfg(test)]
mod tests {
    use fanfare_proto::v1::{WebhookHeader, WebhookSink};

    use super::*;

    fn webhook() -> WebhookSink {
        WebhookSink {
            destination: "https://example.com/private?token=private".to_owned(),
            batch_events_max: 7,
            signing_secret: "private signing secret".to_owned(),
            previous_signing_secret: "private".to_owned(),
            previous_secret_expire_time: Some(prost_types::Timestamp { seconds: 5, nanos: 1_000_000 }),
            client_key: Some("private".to_owned()),
            headers: vec![WebhookHeader { name: "x-key".to_owned(), value: "private \"quoted\"".to_owned() }],
            ..WebhookSink::default()
        }
    }

    #[test]
    fn every_kind_declares_its_format_version() {
        for kind in fanfare_api::sink_kinds() {
            assert!(kind.format_version() > 0, "{} needs the format_version option", kind.name());
        }
    }

    #[test]
    fn stored_settings_round_trip_and_do_not_print_secrets() {
        let config = encode(Kind::Webhook(webhook()));
        assert_eq!(decode(&config), Ok(Kind::Webhook(webhook())));
        assert_eq!((config.host.as_deref(), config.format_version), (Some("example.com"), 1));
        assert_eq!(config.visible["batch_events_max"], "7");
        assert!(!format!("{config:?}").contains("private"), "{config:?}");
    }

    #[test]
    fn only_generated_secrets_can_be_revealed() {
        let config = encode(Kind::Webhook(webhook()));
        for (reveal, secret) in [(Reveal::Nothing, ""), (Reveal::GeneratedSecrets, "private signing secret")]
        {
            let expected = WebhookSink {
                destination: "https://example.com/private?token=***".to_owned(),
                signing_secret: secret.to_owned(),
                previous_signing_secret: String::new(),
                client_key: None,
                headers: vec![WebhookHeader { name: "x-key".to_owned(), value: String::new() }],
                ..webhook()
            };
            assert_eq!(redacted(&config, reveal), Some(Kind::Webhook(expected)));
        }
    }

    #[test]
    fn unknown_kinds_and_settings_are_rejected() {
        let mut config = encode(Kind::Webhook(webhook()));
        assert_eq!(
            decode(&SinkConfig { kind: "pigeon".to_owned(), ..config.clone() }).unwrap_err().field,
            "pigeon"
        );
        config.visible.insert("colour".to_owned(), "1".to_owned());
        assert_eq!(decode(&config).unwrap_err().field, "webhook.colour");
    }

    #[test]
    fn field_options_are_enforced() {
        let text = |bytes: usize| "x".repeat(bytes);
        for (invalid, field) in [
            (WebhookSink { destination: String::new(), ..webhook() }, "destination"),
            (WebhookSink { destination: text(2049), ..webhook() }, "destination"),
            (WebhookSink { method: 9, ..webhook() }, "method"),
            (WebhookSink { twilio_auth_token: Some(text(257)), ..webhook() }, "twilio_auth_token"),
            (WebhookSink { ca_certificates: text((32 << 10) + 1), ..webhook() }, "ca_certificates"),
            (WebhookSink { client_certificate: text((16 << 10) + 1), ..webhook() }, "client_certificate"),
            (WebhookSink { client_key: Some(text((8 << 10) + 1)), ..webhook() }, "client_key"),
            (WebhookSink { headers: vec![WebhookHeader::default()], ..webhook() }, "headers[0].name"),
        ] {
            assert_eq!(validate(Kind::Webhook(invalid), None).unwrap_err().field, format!("webhook.{field}"));
        }
        let accepted = WebhookSink {
            previous_signing_secret: String::new(),
            previous_secret_expire_time: None,
            ..webhook()
        };
        assert_eq!(
            validate(Kind::Webhook(webhook()), None),
            Ok(Kind::Webhook(accepted)),
            "output-only fields are ignored"
        );
    }
}
