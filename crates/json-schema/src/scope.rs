//! The properties that producers may write at one place in the data.
//!
//! Composition spreads the description of an object over several subschemas. A property is assumed absent only if none
//! of them mentions it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::document::{Document, Keywords, address, elements, members};

/// The subschemas of the writer's document that apply to one place in the data.
#[derive(Clone)]
pub(crate) struct Scope<'a> {
    document: &'a Document<'a>,
    /// The key is the address, and whether the subschema only tests the data, as under `not` and `if`.
    schemas: BTreeMap<(usize, bool), &'a Value>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(document: &'a Document<'a>, schema: &'a Value) -> Self {
        Self::closure(document, vec![(schema, false)])
    }

    fn closure(document: &'a Document<'a>, mut pending: Vec<(&'a Value, bool)>) -> Self {
        let mut schemas = BTreeMap::new();
        while let Some((schema, is_test)) = pending.pop() {
            if !schema.is_object() || schemas.insert((address(schema), is_test), schema).is_some() {
                continue;
            }
            let keywords = document.keywords(schema);
            let mut parts = vec![keywords.get("then"), keywords.get("else")];
            parts.extend(document.target(schema));
            for keyword in ["allOf", "anyOf", "oneOf"] {
                parts.extend(elements(keywords.get(keyword)));
            }
            for keyword in ["dependencies", "dependentSchemas"] {
                parts.extend(members(keywords.get(keyword)).map(|(_, part)| part));
            }
            pending.extend(parts.into_iter().map(|part| (part, is_test)));
            pending.extend([(keywords.get("not"), true), (keywords.get("if"), true)]);
        }
        Self { document, schemas }
    }

    /// Returns a value that identifies the scope.
    pub(crate) fn key(&self) -> Vec<(usize, bool)> {
        self.schemas.keys().copied().collect()
    }

    fn keywords(&self) -> Vec<(Keywords<'a>, bool)> {
        self.schemas.iter().map(|(key, schema)| (self.document.keywords(schema), key.1)).collect()
    }

    fn child(&self, select: impl Fn(&Keywords<'a>) -> Vec<&'a Value>) -> Self {
        let mut children = Vec::new();
        for (keywords, is_test) in self.keywords() {
            children.extend(select(&keywords).into_iter().map(|child| (child, is_test)));
        }
        Self::closure(self.document, children)
    }

    /// Returns the scope of a property, or of any property if `name` is `None`.
    pub(crate) fn property(&self, name: Option<&str>) -> Self {
        self.child(|keywords| {
            let properties = keywords.get("properties");
            let mut schemas: Vec<&'a Value> = match name {
                Some(name) => properties.get(name).into_iter().collect(),
                None => members(properties).map(|(_, schema)| schema).collect(),
            };
            if name.is_none() || schemas.is_empty() {
                schemas.extend([keywords.get("additionalProperties"), keywords.get("unevaluatedProperties")]);
            }
            schemas.extend(members(keywords.get("patternProperties")).map(|(_, schema)| schema));
            schemas
        })
    }

    pub(crate) fn items(&self) -> Self {
        self.child(|keywords| {
            let (leading, rest) = keywords.items();
            leading.iter().chain([rest, keywords.get("contains"), keywords.get("unevaluatedItems")]).collect()
        })
    }

    /// Returns the scope of the data that matches `alternative`, a subschema of the writer's document.
    pub(crate) fn within(&self, alternative: &'a Value) -> Self {
        let mut scope = self.clone();
        scope.schemas.retain(|key, schema| key.1 || !self.document.are_disjoint(alternative, schema));
        scope
    }

    /// Returns the property names that the scope mentions.
    pub(crate) fn names(&self) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::new();
        for (keywords, _) in self.keywords() {
            names.extend(elements(keywords.get("required")).filter_map(Value::as_str));
            for keyword in ["properties", "dependencies", "dependentRequired", "dependentSchemas"] {
                for (name, value) in members(keywords.get(keyword)) {
                    names.insert(name);
                    names.extend(elements(value).filter_map(Value::as_str));
                }
            }
        }
        names
    }

    /// Returns true if the data may have properties other than [`Self::names`], as a map or a free-form object does.
    pub(crate) fn is_open(&self) -> bool {
        let all = self.keywords();
        let is_map = |keywords: &Keywords<'a>| {
            let describes = |keyword: &str| !self.document.keywords(keywords.get(keyword)).0.is_empty();
            let unnamed = ["patternProperties", "propertyNames", "$dynamicRef", "$recursiveRef"];
            describes("additionalProperties")
                || describes("unevaluatedProperties")
                || unnamed.iter().any(|keyword| keywords.has(keyword))
                || keywords.constants().is_some_and(|values| values.iter().any(Value::is_object))
        };
        all.iter().any(|(keywords, _)| is_map(keywords))
            || !all.iter().any(|(keywords, is_test)| !*is_test && keywords.has("properties"))
    }
}
