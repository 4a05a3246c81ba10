//! A schema document, viewed as the keywords that affect validation in its draft.

use std::collections::{BTreeMap, HashMap};

use jsonschema::Draft;
use serde_json::Value;

use crate::asserts_format;

/// The schema that accepts everything.
pub(crate) static ANYTHING: Value = Value::Bool(true);

/// Keywords that constrain a value without a subschema.
pub(crate) const ASSERTIONS: [&str; 20] = [
    "type",
    "enum",
    "const",
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "multipleOf",
    "minLength",
    "maxLength",
    "pattern",
    "format",
    "minItems",
    "maxItems",
    "uniqueItems",
    "minProperties",
    "maxProperties",
    "dependentRequired",
    "contentEncoding",
    "contentMediaType",
];
/// All other keywords that affect validation.
const STRUCTURE: [&str; 25] = [
    "$ref",
    "$dynamicRef",
    "$recursiveRef",
    "allOf",
    "anyOf",
    "oneOf",
    "not",
    "if",
    "then",
    "else",
    "required",
    "properties",
    "patternProperties",
    "additionalProperties",
    "unevaluatedProperties",
    "propertyNames",
    "dependencies",
    "dependentSchemas",
    "items",
    "prefixItems",
    "additionalItems",
    "unevaluatedItems",
    "contains",
    "minContains",
    "maxContains",
];

pub(crate) struct Document<'a> {
    pub(crate) root: &'a Value,
    pub(crate) draft: Draft,
    /// The resource that encloses each subschema with a `$ref`, by the subschema's address.
    bases: HashMap<usize, &'a Value>,
    /// The resources by ID. `None` if several have the same ID.
    resources: HashMap<&'a str, Option<&'a Value>>,
    /// The anchors by resource address and name.
    anchors: HashMap<(usize, &'a str), &'a Value>,
}

impl<'a> Document<'a> {
    pub(crate) fn new(root: &'a Value) -> Self {
        let draft = Draft::default().detect(root);
        let mut document =
            Self { root, draft, bases: HashMap::new(), resources: HashMap::new(), anchors: HashMap::new() };
        document.index(root, root);
        document
    }

    fn index(&mut self, value: &'a Value, mut resource: &'a Value) {
        let id = value[if self.draft == Draft::Draft4 { "id" } else { "$id" }].as_str();
        let id = id.filter(|_| address(value) == address(self.root) || !self.ignores_siblings(value));
        if let Some(id) = id.filter(|id| !id.is_empty() && !id.starts_with('#')) {
            resource = value;
            self.resources
                .entry(id.trim_end_matches('#'))
                .and_modify(|found| *found = None)
                .or_insert(Some(value));
        }
        if let Some(anchor) = value["$anchor"].as_str().or_else(|| id?.strip_prefix('#')) {
            self.anchors.insert((address(resource), anchor), value);
        }
        if value["$ref"].is_string() {
            self.bases.insert(address(value), resource);
        }
        for child in members(value).map(|(_, child)| child).chain(elements(value)) {
            self.index(child, resource);
        }
    }

    fn is_before_2019(&self) -> bool {
        matches!(self.draft, Draft::Draft4 | Draft::Draft6 | Draft::Draft7)
    }

    fn ignores_siblings(&self, schema: &Value) -> bool {
        self.is_before_2019() && schema["$ref"].is_string()
    }

    /// Returns the target of the schema's `$ref`. Returns `None` if there is none, or if finding it would require URI
    /// normalization.
    pub(crate) fn target(&self, schema: &Value) -> Option<&'a Value> {
        let reference = schema["$ref"].as_str().filter(|reference| !reference.contains('%'))?;
        let (id, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let resource: &'a Value =
            if id.is_empty() { *self.bases.get(&address(schema))? } else { (*self.resources.get(id)?)? };
        let anchor = || self.anchors.iter().find(|(key, _)| key.0 == address(resource) && key.1 == fragment);
        resource.pointer(fragment).or_else(|| anchor().map(|(_, target)| *target))
    }

    /// Follows references for as long as the schema consists of nothing else.
    pub(crate) fn resolve(&self, mut schema: &'a Value) -> &'a Value {
        // The bound ends a cycle of references.
        for _ in 0..self.bases.len() {
            match self.target(schema) {
                Some(target) if self.keywords(schema).0.len() == 1 => schema = target,
                _ => break,
            }
        }
        schema
    }

    pub(crate) fn keywords(&self, schema: &'a Value) -> Keywords<'a> {
        let only_reference = self.ignores_siblings(schema);
        let applies =
            |keyword: &str| if only_reference { keyword == "$ref" } else { self.validates(keyword) };
        Keywords(members(schema).filter(|(keyword, _)| applies(keyword)).collect())
    }

    fn validates(&self, keyword: &str) -> bool {
        match keyword {
            "format" => asserts_format(self.root),
            "const" | "contains" | "propertyNames" => self.draft != Draft::Draft4,
            "if" | "then" | "else" => !matches!(self.draft, Draft::Draft4 | Draft::Draft6),
            "contentEncoding" | "contentMediaType" => matches!(self.draft, Draft::Draft6 | Draft::Draft7),
            "dependentRequired"
            | "dependentSchemas"
            | "unevaluatedProperties"
            | "unevaluatedItems"
            | "minContains"
            | "maxContains" => !self.is_before_2019(),
            "prefixItems" => self.draft == Draft::Draft202012,
            _ => ASSERTIONS.contains(&keyword) || STRUCTURE.contains(&keyword),
        }
    }

    /// Returns true if no value can match both schemas, because their types, constants or tags differ.
    pub(crate) fn are_disjoint(&self, one: &'a Value, other: &'a Value) -> bool {
        let view = |schema: &'a Value| self.keywords(self.resolve(schema));
        let (one, other) = (view(one), view(other));
        let mut shared = KINDS.iter().filter(|kind| one.admits(kind) && other.admits(kind));
        let is_tag = |name: &str| {
            other.requires(name)
                && view(&one.get("properties")[name]).excludes(&view(&other.get("properties")[name]))
        };
        let is_tagged = elements(one.get("required")).filter_map(Value::as_str).any(is_tag);
        one.excludes(&other) || shared.all(|kind| *kind == "object" && is_tagged)
    }
}

const KINDS: [&str; 6] = ["null", "boolean", "number", "string", "array", "object"];

/// The keywords of one subschema that affect validation.
pub(crate) struct Keywords<'a>(pub(crate) BTreeMap<&'a str, &'a Value>);

impl<'a> Keywords<'a> {
    pub(crate) fn has(&self, keyword: &str) -> bool {
        self.0.contains_key(keyword)
    }

    /// Returns the keyword's value, or [`ANYTHING`] if it is absent.
    pub(crate) fn get(&self, keyword: &str) -> &'a Value {
        self.0.get(keyword).copied().unwrap_or(&ANYTHING)
    }

    pub(crate) fn requires(&self, name: &str) -> bool {
        elements(self.get("required")).any(|required| required.as_str() == Some(name))
    }

    /// Returns the allowed values, if the schema lists them.
    pub(crate) fn constants(&self) -> Option<&'a [Value]> {
        let constant = self.0.get("const").copied().map(std::slice::from_ref);
        constant.or_else(|| self.get("enum").as_array().map(Vec::as_slice))
    }

    /// Returns false if `type` rules out values of this kind.
    pub(crate) fn admits(&self, kind: &str) -> bool {
        let types = self.get("type");
        let mut names = elements(types).chain([types]).filter_map(Value::as_str);
        !self.has("type") || names.any(|name| name == kind || name == "integer" && kind == "number")
    }

    /// Returns true if both schemas list their values, and have none in common.
    fn excludes(&self, other: &Self) -> bool {
        self.constants().zip(other.constants()).is_some_and(|(ones, others)| {
            ones.iter().all(|one| others.iter().all(|other| !jsonschema::json::cmp::equal(one, other)))
        })
    }

    /// Returns the schemas of the `patternProperties` that match a name.
    pub(crate) fn patterns(&self, name: &str) -> Vec<&'a Value> {
        let is_match = |pattern: &str| {
            jsonschema::validator_for(&serde_json::json!({ "pattern": pattern }))
                .is_ok_and(|validator| validator.is_valid(&Value::from(name)))
        };
        let patterns = members(self.get("patternProperties"));
        patterns.filter(|(pattern, _)| is_match(pattern)).map(|(_, schema)| schema).collect()
    }

    /// Returns the schemas of the leading array items, and the schema of the remaining ones.
    pub(crate) fn items(&self) -> (&'a [Value], &'a Value) {
        match self.get("items").as_array() {
            Some(leading) => (leading.as_slice(), self.get("additionalItems")),
            None => {
                (self.get("prefixItems").as_array().map(Vec::as_slice).unwrap_or_default(), self.get("items"))
            }
        }
    }
}

pub(crate) fn address(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

/// Returns the members of an object, or nothing for any other value.
pub(crate) fn members(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(name, member)| (name.as_str(), member))
}

/// Returns the elements of an array, or nothing for any other value.
pub(crate) fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Appends a property name to a JSON pointer.
pub(crate) fn child_pointer(pointer: &str, name: &str) -> String {
    format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"))
}
