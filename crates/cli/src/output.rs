//! Writes command output to stdout, as tables or as one JSON value per line.
//!
//! API messages are written in the same JSON form that the JSON API returns.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use anstyle::{AnsiColor, Style};
use fanfare_api::{
    ApiMessage, FieldExt,
    json::{MessageJson, to_json},
    reflect::{DynamicMessage, EnumDescriptor, ReflectMessage},
};
use jiff::Timestamp;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    age::time_with_age,
    failure::Failure,
    terminal::{Format, has_color, print_status, printable, printable_json},
};

/// A record that can be shown as a table row.
pub(crate) trait OutputRecord {
    /// The column headings.
    const COLUMNS: &'static [&'static str];
    /// Returns one cell for each column.
    fn row(&self) -> Vec<String>;
    /// Returns the heading of a column and the colour of its cell in this row.
    fn highlight(&self) -> Option<(&'static str, AnsiColor)> {
        None
    }
}

/// Display names by ID.
pub(crate) type Names = BTreeMap<String, String>;

/// Writes to stdout in the chosen format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    format: Format,
}

impl Output {
    pub(crate) fn new(format: Format) -> Self {
        Self { format }
    }

    pub(crate) fn format(self) -> Format {
        self.format
    }

    pub(crate) fn is_json(self) -> bool {
        self.format == Format::Json
    }

    /// Writes one message, with one field per line or as a JSON object.
    pub(crate) fn record(self, message: &impl ApiMessage) -> Result<(), Failure> {
        if self.is_json() {
            return self.json(&to_json(message));
        }
        write_fields(&message_rows("", &message.to_dynamic(), Timestamp::now()))
    }

    /// Writes an object that is not an API message, in the same way as [`Self::record`].
    pub(crate) fn object(self, object: &impl Serialize) -> Result<(), Failure> {
        let json = json_text(object);
        if self.is_json() {
            return self.json(&json);
        }
        write_fields(&object_rows(&json, Timestamp::now()))
    }

    /// Writes messages as a table, or as one JSON object per line.
    pub(crate) fn list<T: OutputRecord + ApiMessage>(self, messages: &[T]) -> Result<(), Failure> {
        if self.is_json() {
            return messages.iter().try_for_each(|message| self.record(message));
        }
        self.table(messages, &Names::new())
    }

    /// Writes a table, regardless of the format. IDs that are in `names` are replaced by their names.
    pub(crate) fn table<T: OutputRecord>(self, records: &[T], names: &Names) -> Result<(), Failure> {
        let mut rows = vec![T::COLUMNS.iter().map(|&heading| heading.to_owned()).collect()];
        let named = |cell: String| names.get(&cell).filter(|name| !name.is_empty()).cloned().unwrap_or(cell);
        rows.extend(records.iter().map(|record| record.row().into_iter().map(named).collect()));
        let style = |row: usize, column: usize| match row.checked_sub(1).map(|row| records[row].highlight()) {
            None => Style::new().bold(),
            Some(Some((heading, color))) if heading == T::COLUMNS[column] => color.on_default(),
            Some(_) => Style::new(),
        };
        write_rows(&rows, style)
    }

    /// Reports a completed action: `response` as JSON, or `summary` on stderr.
    pub(crate) fn done(self, response: &impl ApiMessage, summary: &str) -> Result<(), Failure> {
        if self.is_json() {
            return self.record(response);
        }
        print_status(summary);
        Ok(())
    }

    /// Writes one line, with control characters replaced.
    pub(crate) fn line(self, line: &str) -> Result<(), Failure> {
        write_line(&printable(line))
    }

    /// Writes one line of JSON, with control characters escaped.
    pub(crate) fn json(self, json: &str) -> Result<(), Failure> {
        write_line(&printable_json(json))
    }

    /// Writes multi-line text.
    pub(crate) fn text(self, text: &str) -> Result<(), Failure> {
        text.lines().try_for_each(|line| self.line(line))
    }
}

fn write_fields(rows: &[Vec<String>]) -> Result<(), Failure> {
    write_rows(rows, |_, column| if column == 0 { Style::new().bold() } else { Style::new() })
}

fn write_rows(rows: &[Vec<String>], style: impl Fn(usize, usize) -> Style) -> Result<(), Failure> {
    let has_color = has_color(&io::stdout());
    let lines = aligned(rows, |row, column| if has_color { style(row, column) } else { Style::new() });
    lines.iter().try_for_each(|line| write_line(line))
}

fn write_line(line: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{line}").and_then(|()| stdout.flush()).map_err(Failure::from_output)
}

/// Returns `value` as one line of JSON.
pub(crate) fn json_text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("serialization cannot fail because all map keys are strings")
}

/// Pads cells into columns. `style` is called with the row and column of each cell.
fn aligned(rows: &[Vec<String>], style: impl Fn(usize, usize) -> Style) -> Vec<String> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns)
        .map(|column| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max())
        .map(Option::unwrap_or_default)
        .collect();
    rows.iter()
        .enumerate()
        .map(|(index, row)| {
            let cells = row.iter().enumerate().map(|(column, cell)| {
                let (style, padding) = (style(index, column), widths[column] - cell.chars().count());
                format!("{style}{}{style:#}{:padding$}", printable(cell), "")
            });
            cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        })
        .collect()
}

/// Returns a name and a value for each non-empty member of a JSON object, in document order.
fn object_rows(json: &str, now: Timestamp) -> Vec<Vec<String>> {
    let members: BTreeMap<String, &RawValue> =
        serde_json::from_str(json).expect("the value is a JSON object");
    let mut members = Vec::from_iter(members);
    // The values borrow from `json`, so their addresses give the original order.
    members.sort_by_key(|(_, value)| value.get().as_ptr());
    members.iter().flat_map(|(name, value)| field_rows(name, value, now)).collect()
}

/// Returns a name and a value for each non-empty field in the JSON form of `message`. Nested messages are flattened.
fn message_rows(prefix: &str, message: &DynamicMessage, now: Timestamp) -> Vec<Vec<String>> {
    let json: BTreeMap<String, Box<RawValue>> =
        serde_json::from_str(&MessageJson(message).to_string()).expect("a message is a JSON object");
    let mut rows = Vec::new();
    for field in message.descriptor().fields() {
        let Some(raw) = json.get(field.json_name()) else { continue };
        let (name, value) = (format!("{prefix}{}", field.json_name()), message.get_field(&field));
        if let Some(nested) = field.nested().and(value.as_message()) {
            rows.extend(message_rows(&format!("{name}."), nested, now));
        } else if let Some((values, number)) = field.kind().as_enum().zip(value.as_enum_number()) {
            rows.extend((number != 0).then(|| vec![name, enum_name(values, number)]));
        } else {
            rows.extend(field_rows(&name, raw, now));
        }
    }
    rows
}

/// Returns the name of an enum value in lower case, without the prefix that it shares with the zero value.
fn enum_name(values: &EnumDescriptor, number: i32) -> String {
    let Some(value) = values.get_value(number) else { return number.to_string() };
    value
        .name()
        .trim_start_matches(values.default_value().name().trim_end_matches("UNSPECIFIED"))
        .to_lowercase()
}

/// Returns one row for a non-empty value, or one row for each non-empty member if the value is an object.
fn field_rows(name: &str, value: &RawValue, now: Timestamp) -> Vec<Vec<String>> {
    let row = |name: &str, value: &RawValue| {
        let is_empty = matches!(value.get(), "null" | "\"\"" | "[]" | "{}");
        (!is_empty).then(|| vec![name.to_owned(), cell(name, value, now)])
    };
    match serde_json::from_str::<BTreeMap<String, Box<RawValue>>>(value.get()) {
        Ok(inner) => {
            inner.iter().filter_map(|(field, value)| row(&format!("{name}.{field}"), value)).collect()
        }
        Err(_) => row(name, value).into_iter().collect(),
    }
}

/// Formats a value for display: strings without quotes, times with their age, and lists separated by commas.
fn cell(name: &str, value: &RawValue, now: Timestamp) -> String {
    if let Ok(text) = serde_json::from_str::<String>(value.get()) {
        let time = text.parse::<Timestamp>().ok().filter(|_| name.ends_with("Time") || name == "time");
        return time.map_or_else(|| first_line(&text), |time| time_with_age(time, now));
    }
    match serde_json::from_str::<Vec<Box<RawValue>>>(value.get()) {
        Ok(items) => items.iter().map(|item| list_item(name, item, now)).collect::<Vec<_>>().join(", "),
        Err(_) => value.get().to_owned(),
    }
}

/// Shortens multi-line text, such as a certificate, which would break the table.
fn first_line(text: &str) -> String {
    match text.split_once('\n') {
        Some((first, others)) if !others.is_empty() => {
            format!("{first} (and {} more lines)", others.lines().count())
        }
        _ => text.to_owned(),
    }
}

/// Formats a list item. An object is shown as `name=value` pairs.
fn list_item(name: &str, value: &RawValue, now: Timestamp) -> String {
    match serde_json::from_str::<BTreeMap<String, Box<RawValue>>>(value.get()) {
        Ok(inner) => {
            let fields = inner.iter().map(|(field, value)| match value.get() {
                "{}" => field.clone(),
                _ => format!("{field}={}", cell(field, value, now)),
            });
            fields.collect::<Vec<_>>().join(" ")
        }
        Err(_) => cell(name, value, now),
    }
}

#[cfg(test)]
mod tests {
    use fanfare_proto::v1;

    use super::*;

    #[test]
    fn columns_are_aligned_without_trailing_spaces() {
        let rows = [["ID", "NAME"], ["é", "x"], ["longer", ""]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(aligned(&rows, |_, _| Style::new()), ["ID      NAME", "é       x", "longer"]);
        let bold = aligned(&rows, |_, _| Style::new().bold());
        assert_eq!(bold[1], "\u{1b}[1mé\u{1b}[0m       \u{1b}[1mx\u{1b}[0m");
    }

    #[test]
    fn a_message_is_flattened_with_short_enum_names_and_ages() {
        let api_key = v1::ApiKey {
            role: v1::Role::Admin.into(),
            create_time: Some(prost_types::Timestamp { seconds: 60, nanos: 0 }),
            ..Default::default()
        };
        let created = v1::CreateApiKeyResponse { api_key: Some(api_key), secret: "s".to_owned() };
        let expected = [
            ["apiKey.role", "admin"],
            ["apiKey.createTime", "1970-01-01T00:01:00Z (5s ago)"],
            ["apiKey.signsWebhooks", "false"],
            ["secret", "s"],
        ];
        assert_eq!(message_rows("", &created.to_dynamic(), Timestamp::from_second(65).unwrap()), expected);
    }

    #[test]
    fn an_object_is_flattened_in_document_order() {
        let json = r#"{
            "webhook": {"destination": "https://x.test/", "method": ""},
            "types": ["a", "b"],
            "selectors": [{"type": "a", "version": 2}],
            "count": 18446744073709551615,
            "certificate": "-----BEGIN\nMII\n-----END\n",
            "description": "",
            "createTime": "2026-01-31T12:00:00.123456Z"
        }"#;
        let rows = object_rows(json, "2026-01-31T12:01:30Z".parse().unwrap());
        let expected = [
            ["webhook.destination", "https://x.test/"],
            ["types", "a, b"],
            ["selectors", "type=a version=2"],
            ["count", "18446744073709551615"],
            ["certificate", "-----BEGIN (and 2 more lines)"],
            ["createTime", "2026-01-31T12:00:00Z (1m 29s ago)"],
        ];
        assert_eq!(rows, expected);
    }
}
