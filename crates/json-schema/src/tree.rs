//! A JSON tree for validation that borrows its strings from the event.
//!
//! It holds the same values as `serde_json::Value`, with object members sorted by name. Duplicate member names are
//! rejected.

use std::{borrow::Cow, cell::Cell, fmt};

use jsonschema::{
    JsonType, ValidationError,
    json::{Array, Json, Node, NodeIdentity, Object, cmp},
};
use jsonschema_value::LazyInstance;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};

/// Maximum number of values quoted in an error.
const EXCERPT_VALUES_MAX: usize = 64;
/// Maximum bytes of a string quoted in an error.
const EXCERPT_TEXT_BYTES_MAX: usize = 256;
/// The value quoted in errors that were created after the limit of [`with_error_limit`] was reached.
const PAST_ERROR_LIMIT: &str = "\0";

thread_local! {
    /// How many more errors the validator may create. The library passes no context to [`Node`] methods.
    static ERRORS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Runs `collect`. Once the validator has created `errors_max` errors, all arrays and objects appear empty, which makes
/// it finish quickly. Errors that it creates after that point may be wrong, and [`is_past_error_limit`] identifies them.
pub(crate) fn with_error_limit<T>(errors_max: usize, collect: impl FnOnce() -> T) -> T {
    ERRORS_LEFT.set(errors_max);
    let errors = collect();
    ERRORS_LEFT.set(usize::MAX);
    errors
}

pub(crate) fn is_past_error_limit(error: &ValidationError<'_>) -> bool {
    error.instance().as_str() == Some(PAST_ERROR_LIMIT)
}

fn visible<T>(children: &[T]) -> &[T] {
    if ERRORS_LEFT.get() == 0 { &[] } else { children }
}

#[derive(Debug, PartialEq)]
pub(crate) enum Tree<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    Text(Cow<'a, str>),
    Array(Vec<Tree<'a>>),
    /// Ordered by name.
    Object(Vec<(Cow<'a, str>, Tree<'a>)>),
}

/// The reason why the input could not be parsed.
#[derive(Debug)]
pub(crate) enum ParseError {
    NotJson(serde_json::Error),
    TooDeep,
    /// An object has two members of this name.
    DuplicateMember(String),
}

impl<'a> Tree<'a> {
    /// Parses JSON with at most `levels` levels of nested arrays and objects.
    pub(crate) fn parse(json: &'a str, levels: usize) -> Result<Self, ParseError> {
        let rejection = Cell::new(None);
        let mut deserializer = serde_json::Deserializer::from_str(json);
        Seed { levels, rejection: &rejection }
            .deserialize(&mut deserializer)
            .and_then(|tree| deserializer.end().map(|()| tree))
            .map_err(|error| rejection.take().unwrap_or(ParseError::NotJson(error)))
    }

    fn value(&self) -> Value {
        match self {
            Self::Null => Value::Null,
            Self::Boolean(boolean) => Value::Bool(*boolean),
            Self::Number(number) => Value::Number(number.clone()),
            Self::Text(text) => Value::String(text.as_ref().to_owned()),
            Self::Array(items) => Value::Array(items.iter().map(Self::value).collect()),
            Self::Object(members) => Value::Object(
                members.iter().map(|(name, member)| (name.as_ref().to_owned(), member.value())).collect(),
            ),
        }
    }

    /// Returns a possibly truncated copy of the value for use in an error.
    fn excerpt(&self, remaining: &mut usize) -> Value {
        *remaining = remaining.saturating_sub(1);
        match self {
            Self::Null => Value::Null,
            Self::Boolean(boolean) => Value::Bool(*boolean),
            Self::Number(number) => Value::Number(number.clone()),
            Self::Text(text) => Value::String(text_excerpt(text)),
            Self::Array(items) => {
                let mut excerpt = Vec::new();
                for item in items {
                    if *remaining == 0 {
                        break;
                    }
                    excerpt.push(item.excerpt(remaining));
                }
                Value::Array(excerpt)
            }
            Self::Object(members) => {
                let mut excerpt = serde_json::Map::new();
                for (name, member) in members {
                    if *remaining == 0 {
                        break;
                    }
                    excerpt.insert(text_excerpt(name), member.excerpt(remaining));
                }
                Value::Object(excerpt)
            }
        }
    }
}

fn text_excerpt(text: &str) -> String {
    text[..text.floor_char_boundary(EXCERPT_TEXT_BYTES_MAX)].to_owned()
}

#[derive(Clone, Copy)]
struct Seed<'a> {
    /// The remaining nesting depth.
    levels: usize,
    /// Carries the specific rejection reason, which serde's error type cannot hold.
    rejection: &'a Cell<Option<ParseError>>,
}

impl Seed<'_> {
    fn below<E: serde::de::Error>(self) -> Result<Self, E> {
        match self.levels.checked_sub(1) {
            Some(levels) => Ok(Self { levels, ..self }),
            None => Err(self.reject(ParseError::TooDeep)),
        }
    }

    fn reject<E: serde::de::Error>(self, reason: ParseError) -> E {
        self.rejection.set(Some(reason));
        E::custom("rejected")
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Tree<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree<'de>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Tree<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Tree<'de>, E> {
        Ok(Tree::Null)
    }

    fn visit_bool<E>(self, boolean: bool) -> Result<Tree<'de>, E> {
        Ok(Tree::Boolean(boolean))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Tree<'de>, E> {
        Ok(Tree::Number(number.into()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Tree<'de>, E> {
        Ok(Tree::Number(number.into()))
    }

    fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<Tree<'de>, E> {
        Number::from_f64(number).map(Tree::Number).ok_or_else(|| E::custom("number out of range"))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Tree<'de>, E> {
        Ok(Tree::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Tree<'de>, E> {
        Ok(Tree::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Tree<'de>, A::Error> {
        let below = self.below()?;
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element_seed(below)? {
            items.push(item);
        }
        Ok(Tree::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Tree<'de>, A::Error> {
        let below = self.below()?;
        let mut members: Vec<(Cow<'de, str>, Tree<'de>)> = Vec::new();
        while let Some(name) = map.next_key_seed(Name)? {
            members.push((name, map.next_value_seed(below)?));
        }
        members.sort_by(|(one, _), (other, _)| one.cmp(other));
        match members.array_windows().find(|[(one, _), (next, _)]| one == next) {
            Some([(name, _), _]) => Err(self.reject(ParseError::DuplicateMember(name.as_ref().to_owned()))),
            None => Ok(Tree::Object(members)),
        }
    }
}

/// A member's name.
struct Name;

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Cow<'de, str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Cow<'de, str>, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for Name {
    type Value = Cow<'de, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a member's name")
    }

    fn visit_borrowed_str<E>(self, name: &'de str) -> Result<Cow<'de, str>, E> {
        Ok(Cow::Borrowed(name))
    }

    fn visit_str<E>(self, name: &str) -> Result<Cow<'de, str>, E> {
        Ok(Cow::Owned(name.to_owned()))
    }
}

/// The representation that validators are compiled for.
pub(crate) struct Borrowed;

impl Json for Borrowed {
    type Node<'a> = &'a Tree<'a>;
    type PreparedKey = Box<str>;
    type StringBuffer = ();

    // The validator's estimate for one lookup: the same as for the map of a `serde_json::Value`.
    const KEYS_PER_LOOKUP: usize = 2;
    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> Box<str> {
        key.into()
    }

    fn with_string_node<T>((): &mut (), string: &str, f: impl for<'x> FnOnce(&'x Tree<'x>) -> T) -> T {
        f(&Tree::Text(Cow::Borrowed(string)))
    }
}

impl<'a> Node<'a, Borrowed> for &'a Tree<'a> {
    type Object = &'a [(Cow<'a, str>, Tree<'a>)];
    type Array = &'a [Tree<'a>];
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        match self {
            Tree::Object(members) => Some(visible(members)),
            _ => None,
        }
    }

    fn as_array(&self) -> Option<&'a [Tree<'a>]> {
        match self {
            Tree::Array(items) => Some(visible(items)),
            _ => None,
        }
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        match self {
            Tree::Text(text) => Some(Cow::Borrowed(text)),
            _ => None,
        }
    }

    fn as_number(&self) -> Option<&'a Number> {
        match self {
            Tree::Number(number) => Some(number),
            _ => None,
        }
    }

    fn as_boolean(&self) -> Option<bool> {
        match self {
            Tree::Boolean(boolean) => Some(*boolean),
            _ => None,
        }
    }

    fn is_null(&self) -> bool {
        matches!(self, Tree::Null)
    }

    fn json_type(&self) -> JsonType {
        match self {
            Tree::Null => JsonType::Null,
            Tree::Boolean(_) => JsonType::Boolean,
            Tree::Number(_) => JsonType::Number,
            Tree::Text(_) => JsonType::String,
            Tree::Array(_) => JsonType::Array,
            Tree::Object(_) => JsonType::Object,
        }
    }

    fn string_length_within(&self, min: u64, max: u64) -> Option<bool> {
        let Tree::Text(text) = self else { return None };
        // A character takes one to four bytes, so the length in bytes decides most comparisons without counting.
        let (fewest, most) = (text.len().div_ceil(4) as u64, text.len() as u64);
        if most < min || fewest > max {
            return Some(false);
        }
        if min <= fewest && most <= max {
            return Some(true);
        }
        Some((min..=max).contains(&(text.chars().count() as u64)))
    }

    fn equals_value(&self, expected: &Value) -> bool {
        match self {
            Tree::Text(text) => expected.as_str() == Some(text),
            Tree::Array(items) => expected.as_array().is_some_and(|expected| {
                items.len() == expected.len()
                    && items.iter().zip(expected).all(|(item, expected)| item.equals_value(expected))
            }),
            Tree::Object(members) => expected.as_object().is_some_and(|expected| {
                members.len() == expected.len()
                    && members.iter().all(|(name, member)| {
                        expected.get(name.as_ref()).is_some_and(|expected| member.equals_value(expected))
                    })
            }),
            Tree::Null | Tree::Boolean(_) | Tree::Number(_) => cmp::equal(&self.value(), expected),
        }
    }

    fn to_value(&self) -> Cow<'a, Value> {
        Cow::Owned(self.value())
    }

    fn lazy_value(&self) -> LazyInstance<'a> {
        let quoted = match ERRORS_LEFT.replace(ERRORS_LEFT.get().saturating_sub(1)) {
            0 => PAST_ERROR_LIMIT.into(),
            _ => self.excerpt(&mut { EXCERPT_VALUES_MAX }),
        };
        LazyInstance::Ready(Cow::Owned(quoted))
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(std::ptr::from_ref::<Tree<'_>>(self).addr()))
    }
}

impl<'a> Object<'a, Borrowed> for &'a [(Cow<'a, str>, Tree<'a>)] {
    type Node = &'a Tree<'a>;
    type MemberName = &'a str;
    type MembersIter = Members<'a>;

    fn len(&self) -> usize {
        <[_]>::len(self)
    }

    fn get(&self, key: &Box<str>) -> Option<&'a Tree<'a>> {
        let at = self.binary_search_by(|(name, _)| name.as_ref().cmp(key)).ok()?;
        Some(&self[at].1)
    }

    fn members(&self) -> Members<'a> {
        Members(self.iter())
    }
}

pub(crate) struct Members<'a>(std::slice::Iter<'a, (Cow<'a, str>, Tree<'a>)>);

impl<'a> Iterator for Members<'a> {
    type Item = (&'a str, &'a Tree<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(name, member)| (name.as_ref(), member))
    }
}

impl<'a> Array<'a, Borrowed> for &'a [Tree<'a>] {
    type Node = &'a Tree<'a>;
    type ElementsIter = std::slice::Iter<'a, Tree<'a>>;

    fn len(&self) -> usize {
        <[_]>::len(self)
    }

    fn elements(&self) -> Self::ElementsIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn tree_matches_serde_json() {
        for text in [
            "null",
            " [1, -1, 1.5, 1e3, -0, 18446744073709551615, 1e-400, true, false] ",
            r#""plain""#,
            r#""with \u00e9 \n and \ud83e\udd80""#,
            r#"{"b": 1, "a": {"x": []}, "c": {"b": true}, "": null, "\u0064": "escaped"}"#,
        ] {
            let tree = Tree::parse(text, 4).unwrap();
            assert_eq!(tree.value(), serde_json::from_str::<Value>(text).unwrap(), "{text}");
        }
    }

    #[test]
    fn invalid_or_too_deep_json_is_rejected() {
        for text in
            ["", "{", "[1,]", "nul", "1 2", "\"\u{1}\"", r#""\ud800""#, "1e999", r#"{1: 2}"#, "{\"a\"}"]
        {
            assert!(serde_json::from_str::<Value>(text).is_err(), "{text}");
            assert!(matches!(Tree::parse(text, 4), Err(ParseError::NotJson(_))), "{text}");
        }
        assert!(matches!(Tree::parse("[[[[]]]]", 4), Ok(Tree::Array(_))));
        assert!(matches!(Tree::parse("[[[[{}]]]]", 4), Err(ParseError::TooDeep)));
        for text in [r#"{"a": "BAD", "a": 1}"#, r#"[{"b": {"a": 1, "c": 2, "\u0061": 1}}]"#] {
            let rejection = Tree::parse(text, 4);
            assert!(
                matches!(&rejection, Err(ParseError::DuplicateMember(name)) if name == "a"),
                "{rejection:?}"
            );
        }
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::Bool),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            (-1e9..1e9_f64).prop_map(Value::from),
            "[a-c\"\\\\é🦀]{0,4}".prop_map(Value::String),
        ];
        leaf.prop_recursive(4, 40, 6, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6).prop_map(Value::Array),
                prop::collection::btree_map("[a-e\"é]{0,2}", inner, 0..8)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn tree_and_serde_value_validate_identically(data in any_json(), constant in any_json()) {
            let schemas = [
                json!({"const": constant}),
                json!({"enum": [constant, data]}),
                json!({"type": ["object", "string"], "minProperties": 1, "maxLength": 2, "minLength": 1}),
                json!({"uniqueItems": true, "items": {"type": ["integer", "string"]}, "contains": {"minimum": 0}}),
                json!({"required": ["a", "b"], "properties": {"a": {"type": "number"}},
                       "additionalProperties": {"maxProperties": 2}, "propertyNames": {"maxLength": 1}}),
                json!({"properties": {"a": {"$ref": "#"}}, "patternProperties": {"^[b-e]": false}}),
            ];
            let text = data.to_string();
            let tree = Tree::parse(&text, 64).unwrap();
            for schema in schemas {
                let expected = jsonschema::validator_for(&schema).unwrap();
                let found = jsonschema::options_for::<Borrowed>().build(&schema).unwrap();
                prop_assert_eq!(found.is_valid(&tree), expected.is_valid(&data), "{} {}", schema, text);
                let describe = |error: &jsonschema::ValidationError<'_>| {
                    (error.instance_path().as_str().to_owned(), error.to_string())
                };
                let found: Vec<_> = found.iter_errors(&tree).map(|error| describe(&error)).collect();
                let expected: Vec<_> = expected.iter_errors(&data).map(|error| describe(&error)).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
