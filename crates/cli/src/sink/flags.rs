//! The flags of `sink create` and `sink update`, generated from the `Sink` message and its field options.

use std::{collections::BTreeMap, path::Path, sync::LazyLock};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use fanfare_api::{
    ApiMessage, ETAG_FIELD, FieldExt, json,
    reflect::{DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, Value},
};
use fanfare_proto::v1::{self, StringFormat};

use crate::{age::parse_proto_duration, failure::Failure, publish::read_file};

// clap needs `'static` names.
static KINDS: LazyLock<Vec<FieldDescriptor>> = LazyLock::new(fanfare_api::sink_kinds);
static FLAGS: LazyLock<Vec<Flag>> = LazyLock::new(|| flags(&v1::Sink::descriptor(), &[]));

/// A flag that sets one field of a sink.
struct Flag {
    /// The fields that lead from `Sink` to `field`.
    parents: Vec<FieldDescriptor>,
    field: FieldDescriptor,
    name: String,
    /// For a secret, the name of a second flag that reads the value from a file.
    file_name: Option<String>,
    value_name: String,
}

fn flags(message: &MessageDescriptor, parents: &[FieldDescriptor]) -> Vec<Flag> {
    let writable = message.fields().filter(|field| !field.is_output_only() && field.name() != ETAG_FIELD);
    let flags = writable.flat_map(|field| match field.nested() {
        Some(nested) => flags(&nested, &[parents, &[field]].concat()),
        None => vec![Flag::new(parents, field)],
    });
    flags.collect()
}

impl Flag {
    fn new(parents: &[FieldDescriptor], field: FieldDescriptor) -> Self {
        let (name, format) = (field.flag(), field.format());
        let value_name = match field.kind() {
            Kind::String if format == StringFormat::Pem => "FILE".to_owned(),
            Kind::String if format == StringFormat::Url => "URL".to_owned(),
            Kind::String => "TEXT".to_owned(),
            Kind::Bool => "true|false".to_owned(),
            Kind::Enum(values) => choices(&values).map(|(name, _)| name).collect::<Vec<_>>().join("|"),
            Kind::Message(message) if message.full_name() == json::DURATION => "DURATION".to_owned(),
            Kind::Message(message) => {
                message.fields().map(|field| field.name().to_uppercase()).collect::<Vec<_>>().join(": ")
            }
            _ => "NUMBER".to_owned(),
        };
        let file_name =
            (field.contains_secret() && format != StringFormat::Pem).then(|| format!("{name}-file"));
        Self { parents: parents.to_vec(), field, name, file_name, value_name }
    }

    /// Returns the sink kind that the flag belongs to, or `None` if every kind has it.
    fn kind(&self) -> Option<&str> {
        self.parents.first().filter(|parent| KINDS.contains(parent)).map(FieldDescriptor::name)
    }

    fn applies_to(&self, kind: &str) -> bool {
        self.kind().is_none_or(|own| own == kind)
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        [self.name.as_str()].into_iter().chain(self.file_name.as_deref())
    }

    /// Adds the flag to `command`. If another kind has already added a flag with this name, extends its help instead.
    fn add_to(&'static self, command: Command, is_update: bool) -> Command {
        let mut help = comment(&self.field);
        if let Some(kind) = self.kind().filter(|_| is_update) {
            help = format!("[{kind}] {help}");
        }
        if command.get_arguments().any(|existing| existing.get_long() == Some(&self.name)) {
            return command.mut_arg(&self.name, |existing| {
                let help = format!("{}\n{help}", existing.get_help().cloned().unwrap_or_default());
                existing.help(help)
            });
        }
        let action = if self.field.is_list() { ArgAction::Append } else { ArgAction::Set };
        let mut argument =
            Arg::new(&*self.name).long(&*self.name).value_name(&*self.value_name).help(help).action(action);
        if self.field.kind() == Kind::Bool {
            argument = argument.num_args(0..=1).default_missing_value("true");
        }
        if self.field.is_mandatory() && !is_update && self.parents.len() == 1 {
            argument = match &self.file_name {
                Some(file_name) => argument.required_unless_present(&**file_name),
                None => argument.required(true),
            };
        }
        let from_file = self.file_name.as_deref().map(|name| {
            let help = format!("Read --{} from a file, or from stdin if FILE is -", self.name);
            Arg::new(name).long(name).value_name("FILE").help(help).conflicts_with(&*self.name)
        });
        command.arg(argument).args(from_file)
    }

    /// Returns the non-empty values that were passed, reading files as needed, or `None` if the flag is absent.
    async fn texts(&self, given: &BTreeMap<&str, Vec<String>>) -> Result<Option<Vec<String>>, Failure> {
        let Some((name, values)) = self.names().find_map(|name| given.get_key_value(name)) else {
            return Ok(None);
        };
        let mut texts = Vec::new();
        for value in values.iter().filter(|value| !value.is_empty()) {
            if *name == self.name && self.field.format() != StringFormat::Pem {
                texts.push(value.clone());
                continue;
            }
            let content = read_file(Path::new(value)).await?;
            let content = content.trim_end_matches(['\r', '\n']);
            if content.is_empty() {
                return Err(Failure::usage(
                    format!("--{name}: {value} is empty"),
                    "pass a file that contains the value",
                ));
            } else if self.field.is_list() {
                texts.extend(content.lines().map(str::to_owned));
            } else {
                texts.push(content.to_owned());
            }
        }
        Ok(Some(texts))
    }
}

/// Returns the command-line name and the number of each value of an enum, except `UNSPECIFIED`.
fn choices(values: &EnumDescriptor) -> impl Iterator<Item = (String, i32)> {
    let prefix = values.default_value().name().trim_end_matches("UNSPECIFIED").len();
    values
        .values()
        .skip(1)
        .map(move |value| (value.name()[prefix..].to_lowercase().replace('_', "-"), value.number()))
}

fn comment(field: &FieldDescriptor) -> String {
    fanfare_api::comment(&field.parent_file(), field.path()).trim_end_matches('.').to_owned()
}

/// Parses one value of `field`. A message is written as its fields, separated by colons.
fn parse(field: &FieldDescriptor, text: &str) -> Option<Value> {
    match field.kind() {
        Kind::Enum(values) => choices(&values)
            .find(|(name, _)| name.eq_ignore_ascii_case(text))
            .map(|(_, number)| Value::EnumNumber(number)),
        Kind::Message(message) if message.full_name() == json::DURATION => {
            Some(Value::Message(parse_proto_duration(text).ok()?.to_dynamic()))
        }
        Kind::Message(descriptor) => {
            let mut message = DynamicMessage::new(descriptor.clone());
            for (field, part) in descriptor.fields().zip(text.splitn(descriptor.fields().len(), ':')) {
                message.set_field(&field, parse(&field, part.trim())?);
            }
            Some(Value::Message(message))
        }
        _ => json::parse_parameter(field, "", text).ok(),
    }
}

/// The flags that were passed to `sink update`, or to a subcommand of `sink create`.
pub struct SinkFlags(BTreeMap<&'static str, Vec<String>>);

impl SinkFlags {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a sink of the given kind with the flags applied, and the update mask paths of those flags.
    pub(super) async fn to_sink(&self, kind: &FieldDescriptor) -> Result<(v1::Sink, Vec<String>), Failure> {
        let flags: Vec<_> = FLAGS.iter().filter(|flag| flag.applies_to(kind.name())).collect();
        if let Some(name) = self
            .0
            .keys()
            .find(|name| !flags.iter().flat_map(|flag| flag.names()).any(|known| known == **name))
        {
            let hint = format!("run `fanfare sink create {} --help` to list its flags", kind.name());
            return Err(Failure::usage(format!("--{name} does not apply to a {} sink", kind.name()), hint));
        }
        let (mut sink, mut paths) = (DynamicMessage::new(v1::Sink::descriptor()), Vec::new());
        sink.set_field(kind, Value::default_value_for_field(kind));
        for flag in flags {
            let Some(texts) = flag.texts(&self.0).await? else { continue };
            // An empty duration leaves the field unset, which restores its default.
            let texts = texts.iter().filter(|text| !text.is_empty() || flag.value_name != "DURATION");
            let values: Option<Vec<_>> = texts.map(|text| parse(&flag.field, text)).collect();
            let mut values = values.ok_or_else(|| {
                let expected = flag.value_name.replace("DURATION", "a duration such as 500ms or 5s");
                Failure::usage(
                    format!("--{} has an invalid value", flag.name),
                    format!("expected {expected}"),
                )
            })?;
            let mut parent = &mut sink;
            for field in &flag.parents {
                parent = parent.get_field_mut(field).as_message_mut().expect("a parent field is a message");
            }
            if let Some(value) = if flag.field.is_list() { Some(Value::List(values)) } else { values.pop() } {
                parent.set_field(&flag.field, value);
            }
            paths.push(
                flag.parents
                    .iter()
                    .chain([&flag.field])
                    .map(FieldDescriptor::name)
                    .collect::<Vec<_>>()
                    .join("."),
            );
        }
        Ok((v1::Sink::from_dynamic(&sink), paths))
    }
}

/// Omits the values, which may be secrets.
impl std::fmt::Debug for SinkFlags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl FromArgMatches for SinkFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let values = |name| Some((name, matches.try_get_many::<String>(name).ok()??.cloned().collect()));
        Ok(Self(FLAGS.iter().flat_map(Flag::names).filter_map(values).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| self.0.extend(parsed.0))
    }
}

impl Args for SinkFlags {
    fn augment_args(command: Command) -> Command {
        FLAGS.iter().fold(command, |command, flag| flag.add_to(command, true))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// The arguments of `sink create`, which has one subcommand for each kind.
#[derive(Debug)]
pub struct CreateSinkCommand {
    pub(super) kind: &'static FieldDescriptor,
    pub(super) flags: SinkFlags,
}

impl FromArgMatches for CreateSinkCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let chosen = KINDS.iter().find_map(|kind| Some((kind, matches.subcommand_matches(kind.name())?)));
        let (kind, matches) =
            chosen.ok_or_else(|| clap::Error::new(clap::error::ErrorKind::MissingSubcommand))?;
        Ok(Self { kind, flags: SinkFlags::from_arg_matches(matches)? })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl Subcommand for CreateSinkCommand {
    fn augment_subcommands(command: Command) -> Command {
        command.subcommands(KINDS.iter().map(|kind| {
            let flags = FLAGS.iter().filter(|flag| flag.applies_to(kind.name()));
            flags.fold(Command::new(kind.name()).about(comment(kind)), |command, flag| {
                flag.add_to(command, false)
            })
        }))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        KINDS.iter().any(|kind| kind.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    async fn update(kind: &str, arguments: &[&str]) -> Result<(v1::Sink, Vec<String>), Failure> {
        let command = SinkFlags::augment_args(Command::new("update").no_binary_name(true));
        let flags = SinkFlags::from_arg_matches(&command.try_get_matches_from(arguments).unwrap()).unwrap();
        flags.to_sink(KINDS.iter().find(|known| known.name() == kind).unwrap()).await
    }

    fn sink(json: &serde_json::Value) -> v1::Sink {
        v1::Sink::from_dynamic(&json::parse(&v1::Sink::descriptor(), json.to_string().as_bytes()).unwrap())
    }

    #[tokio::test]
    async fn flags_set_their_fields_and_the_update_mask() {
        let arguments = ["--name=", "--method=put", "--batch", "--header=x-key: a:b", "--timeout=1m 500ms"];
        let (parsed, paths) = update("webhook", &arguments).await.unwrap();
        let webhook = json!({ "method": "WEBHOOK_METHOD_PUT", "batchEvents": true, "headers": [{ "name": "x-key", "value": "a:b" }] });
        assert_eq!(parsed, sink(&json!({ "webhook": webhook, "delivery": { "timeout": "60.5s" } })));
        assert_eq!(paths.len(), 5);
        for path in ["name", "webhook.method", "webhook.batch_events", "webhook.headers", "delivery.timeout"]
        {
            assert!(paths.iter().any(|listed| listed == path), "{paths:?}");
        }
    }

    #[tokio::test]
    async fn an_empty_duration_restores_the_default() {
        let (parsed, paths) = update("webhook", &["--timeout="]).await.unwrap();
        assert_eq!(parsed.delivery.unwrap_or_default().timeout, None);
        assert_eq!(paths, ["delivery.timeout"]);
    }

    #[tokio::test]
    async fn the_kind_determines_what_a_flag_means() {
        for kind in ["kinesis", "segment"] {
            let (_, paths) = update(kind, &["--endpoint=https://example.com"]).await.unwrap();
            assert_eq!(paths, [format!("{kind}.endpoint_override")]);
        }
        for argument in
            ["--endpoint=https://example.com", "--method=patch", "--timeout=5", "--max-attempts=-1"]
        {
            let failure = update("webhook", &[argument]).await.unwrap_err();
            assert!(failure.summary().contains(argument.split_once('=').unwrap().0), "{argument}");
        }
    }

    #[tokio::test]
    async fn secrets_can_be_read_from_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let arguments = ["--write-key-file", file.path().to_str().unwrap()];
        assert!(update("segment", &arguments).await.is_err(), "an empty file must not clear a secret");
        std::fs::write(&file, "key\n").unwrap();
        assert_eq!(
            update("segment", &arguments).await.unwrap().0,
            sink(&json!({ "segment": { "writeKey": "key" } }))
        );
    }
}
