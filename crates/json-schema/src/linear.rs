//! The fast path, which accepts data inside the node when its schema uses only simple keywords.
//!
//! No keyword here follows a reference, tries alternatives or backtracks. Each value is checked against one subschema,
//! with a bounded amount of work per byte. Add a keyword only if that remains true.
//!
//! The fast path never rejects data. Whatever it does not accept goes to the complete validator, so a rule may be
//! stricter than the specification, but it must never be more lenient.

mod pattern;

use std::{borrow::Cow, collections::BTreeMap, ops::RangeInclusive};

use serde_json::{Map, Value};

use self::pattern::Pattern;
use crate::{DATA_DEPTH_MAX, asserts_format, parse, tree::Tree};

const DOCUMENT_BYTES_MAX: usize = 64 << 10;
const SCHEMA_DEPTH_MAX: usize = 16;
/// Numbers of a smaller magnitude than this compare exactly as `f64`.
const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
/// Keywords that do not affect validation. Keywords that start with `x-` are ignored too.
const ANNOTATIONS: [&str; 9] = [
    "title",
    "description",
    "default",
    "examples",
    "$comment",
    "deprecated",
    "readOnly",
    "writeOnly",
    "format",
];

/// A schema whose validation time is linear in the size of the data.
#[derive(Debug)]
pub(crate) struct LinearSchema(Box<[Rule]>);

#[derive(Debug)]
enum Rule {
    Never,
    /// A bit set of [`TYPES`].
    Type(u8),
    /// Sorted.
    Enum(Box<[Scalar<'static>]>),
    Range(RangeInclusive<f64>),
    MinLength(usize),
    MaxLength(usize),
    Pattern(Pattern),
    ItemCount(RangeInclusive<usize>),
    Items(LinearSchema),
    Members(Box<Members>),
}

/// The combination of `properties`, `required` and `additionalProperties`.
#[derive(Debug)]
struct Members {
    /// Sorted by name.
    named: Box<[(Box<str>, Member)]>,
    required_count: usize,
    additional: LinearSchema,
}

#[derive(Debug, Default)]
struct Member {
    is_required: bool,
    /// `None` if only `required` names the member.
    schema: Option<LinearSchema>,
}

/// The values that `enum` and `const` can accept here.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scalar<'a> {
    Null,
    Boolean(bool),
    Integer(i64),
    Text(Cow<'a, str>),
}

const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];

impl LinearSchema {
    /// Returns `None` unless the document is small and uses only supported keywords. The document must have been
    /// accepted by the complete validator.
    pub(crate) fn new(document: &str) -> Option<Self> {
        if document.len() > DOCUMENT_BYTES_MAX {
            return None;
        }
        let mut schema = parse(document).ok().filter(|schema| !asserts_format(schema))?;
        if let Value::Object(keywords) = &mut schema {
            // No rule is more lenient than in any draft, and without references the ID has no effect.
            keywords.retain(|keyword, _| !["$schema", "$id", "id"].contains(&keyword.as_str()));
        }
        Self::compile(&schema, SCHEMA_DEPTH_MAX)
    }

    /// Returns true if the data is certainly valid.
    pub(crate) fn accepts(&self, data: &[u8]) -> bool {
        let value = str::from_utf8(data).ok().and_then(|json| Tree::parse(json, DATA_DEPTH_MAX).ok());
        value.is_some_and(|value| self.matches(&value))
    }

    fn compile(schema: &Value, levels: usize) -> Option<Self> {
        let keywords = match schema {
            Value::Bool(true) => return Some(Self([].into())),
            Value::Bool(false) => return Some(Self([Rule::Never].into())),
            schema => schema.as_object()?,
        };
        let levels = levels.checked_sub(1)?;
        let (mut rules, mut has_members) = (Vec::new(), false);
        for (keyword, value) in keywords {
            match keyword.as_str() {
                "properties" | "required" | "additionalProperties" => has_members = true,
                keyword if ANNOTATIONS.contains(&keyword) || keyword.starts_with("x-") => {}
                keyword => rules.push(Rule::compile(keyword, value, levels)?),
            }
        }
        if has_members {
            rules.push(Rule::Members(Box::new(Members::compile(keywords, levels)?)));
        }
        Some(Self(rules.into()))
    }

    fn matches(&self, value: &Tree<'_>) -> bool {
        self.0.iter().all(|rule| rule.matches(value))
    }
}

impl Rule {
    fn compile(keyword: &str, value: &Value, levels: usize) -> Option<Self> {
        let count = || usize::try_from(value.as_u64()?).ok();
        Some(match keyword {
            "type" => {
                let names = value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice);
                let bit = |name: &Value| Some(1 << TYPES.iter().position(|known| name == known)?);
                Self::Type(names.iter().try_fold(0, |bits, name| bit(name).map(|bit: u8| bits | bit))?)
            }
            "enum" => Self::one_of(value.as_array()?)?,
            "const" => Self::one_of(std::slice::from_ref(value))?,
            "minimum" => Self::Range(value.as_f64()?..=f64::MAX),
            "maximum" => Self::Range(f64::MIN..=value.as_f64()?),
            "exclusiveMinimum" => Self::Range(value.as_f64()?.next_up()..=f64::MAX),
            "exclusiveMaximum" => Self::Range(f64::MIN..=value.as_f64()?.next_down()),
            "minLength" => Self::MinLength(count()?),
            "maxLength" => Self::MaxLength(count()?),
            "pattern" => Self::Pattern(Pattern::parse(value.as_str()?)?),
            "minItems" => Self::ItemCount(count()?..=usize::MAX),
            "maxItems" => Self::ItemCount(0..=count()?),
            "items" => Self::Items(LinearSchema::compile(value, levels)?),
            _ => return None,
        })
    }

    fn one_of(values: &[Value]) -> Option<Self> {
        let scalar = |value: &Value| match value {
            Value::Null => Some(Scalar::Null),
            Value::Bool(boolean) => Some(Scalar::Boolean(*boolean)),
            Value::Number(number) => number.as_i64().map(Scalar::Integer),
            Value::String(text) => Some(Scalar::Text(text.clone().into())),
            Value::Array(_) | Value::Object(_) => None,
        };
        let mut scalars: Box<[_]> = values.iter().map(scalar).collect::<Option<_>>()?;
        scalars.sort_unstable();
        Some(Self::Enum(scalars))
    }

    fn matches(&self, value: &Tree<'_>) -> bool {
        match (self, value) {
            (Self::Never, _) => false,
            (Self::Type(types), _) => types & type_bits(value) != 0,
            (Self::Enum(scalars), _) => {
                scalar(value).is_some_and(|value| scalars.binary_search(&value).is_ok())
            }
            (Self::Range(range), Tree::Number(number)) => {
                number.as_f64().is_some_and(|number| number.abs() < EXACT_MAX && range.contains(&number))
            }
            (Self::MinLength(min), Tree::Text(text)) => text.chars().take(*min).count() == *min,
            (Self::MaxLength(max), Tree::Text(text)) => text.len() <= *max || text.chars().count() <= *max,
            (Self::Pattern(pattern), Tree::Text(text)) => pattern.matches(text),
            (Self::ItemCount(range), Tree::Array(items)) => range.contains(&items.len()),
            (Self::Items(schema), Tree::Array(items)) => items.iter().all(|item| schema.matches(item)),
            (Self::Members(expected), Tree::Object(members)) => expected.matches(members),
            // The other keywords apply only to values of their own type.
            _ => true,
        }
    }
}

impl Members {
    fn compile(keywords: &Map<String, Value>, levels: usize) -> Option<Self> {
        let mut named = BTreeMap::<Box<str>, Member>::new();
        if let Some(properties) = keywords.get("properties") {
            for (name, schema) in properties.as_object()? {
                named.entry(name.as_str().into()).or_default().schema =
                    Some(LinearSchema::compile(schema, levels)?);
            }
        }
        if let Some(required) = keywords.get("required") {
            for name in required.as_array()? {
                named.entry(name.as_str()?.into()).or_default().is_required = true;
            }
        }
        let additional = keywords.get("additionalProperties").unwrap_or(&Value::Bool(true));
        Some(Self {
            required_count: named.values().filter(|member| member.is_required).count(),
            named: named.into_iter().collect(),
            additional: LinearSchema::compile(additional, levels)?,
        })
    }

    /// Counting the required members is enough, because a [`Tree`] has no duplicate names.
    fn matches(&self, members: &[(Cow<'_, str>, Tree<'_>)]) -> bool {
        let mut required_count = 0;
        let are_valid = members.iter().all(|(name, value)| {
            let index = self.named.binary_search_by(|(known, _)| (**known).cmp(name)).ok();
            let member = index.map(|index| &self.named[index].1);
            required_count += usize::from(member.is_some_and(|member| member.is_required));
            member.and_then(|member| member.schema.as_ref()).unwrap_or(&self.additional).matches(value)
        });
        are_valid && required_count == self.required_count
    }
}

/// Returns the bits of the [`TYPES`] that the value has. The drafts disagree on whether `1.0` is an integer.
fn type_bits(value: &Tree<'_>) -> u8 {
    match value {
        Tree::Null => 1,
        Tree::Boolean(_) => 1 << 1,
        Tree::Number(number) if !number.is_f64() => 1 << 2 | 1 << 3,
        Tree::Number(_) => 1 << 3,
        Tree::Text(_) => 1 << 4,
        Tree::Array(_) => 1 << 5,
        Tree::Object(_) => 1 << 6,
    }
}

fn scalar<'a>(value: &'a Tree<'_>) -> Option<Scalar<'a>> {
    match value {
        Tree::Null => Some(Scalar::Null),
        Tree::Boolean(boolean) => Some(Scalar::Boolean(*boolean)),
        Tree::Number(number) => number.as_i64().map(Scalar::Integer),
        Tree::Text(text) => Some(Scalar::Text(Cow::Borrowed(text))),
        Tree::Array(_) | Tree::Object(_) => None,
    }
}

#[cfg(test)]
mod tests;
