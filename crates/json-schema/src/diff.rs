//! Walks two schemas side by side to prove that the second accepts the data of the first, or to find where it does not.
//!
//! An unchanged keyword needs no interpretation, so the algebra only sees the assertions that differ.

use std::collections::HashSet;

use jsonschema::Draft;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    algebra,
    document::{ANYTHING, ASSERTIONS, Document, Keywords, address, child_pointer, elements, members},
    error::one_line,
    scope::Scope,
};

/// Keywords that can make a difference in another keyword harmless.
const COMPOSING: [&str; 8] =
    ["$ref", "allOf", "anyOf", "oneOf", "not", "if", "dependencies", "dependentSchemas"];
/// Keywords whose result can change when a property is removed from the value or from one of its descendants.
const REMOVAL_SENSITIVE: [&str; 9] = [
    "not",
    "if",
    "enum",
    "const",
    "contains",
    "uniqueItems",
    "minProperties",
    "dependencies",
    "dependentRequired",
];

/// A place where the rejecting schema is stricter than the other one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Difference {
    /// A JSON pointer into the data, in which `*` stands for any item or property.
    pub(crate) pointer: String,
    /// What the rejecting schema does there, as a verb phrase.
    pub(crate) change: String,
    /// False if the difference might be harmless.
    pub(crate) is_certain: bool,
}

type Outcome = Result<(), Difference>;

/// Checks that `reader` accepts the data that `writer` describes. With `projects`, the properties that `reader` does not
/// allow are assumed to be removed first.
pub(crate) fn diff(writer: &Value, reader: &Value, projects: bool) -> Outcome {
    let (writer, reader) = (Document::new(writer), Document::new(reader));
    let mode = Mode { is_reversed: false, projects, tracks_evaluation: false };
    let place = Place { scope: Scope::new(&writer, writer.root), pointer: String::new(), mode };
    let mut walk = Walk { writer: &writer, reader: &reader, assumed: HashSet::new(), trail: Vec::new() };
    walk.check(writer.root, reader.root, &place)
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Mode {
    /// Whether the check goes from the reader's document to the writer's, as it does under `not`.
    is_reversed: bool,
    projects: bool,
    /// Whether an `unevaluatedProperties` depends on which properties the subschema lists.
    tracks_evaluation: bool,
}

#[derive(Clone)]
struct Place<'a> {
    scope: Scope<'a>,
    pointer: String,
    mode: Mode,
}

impl<'a> Place<'a> {
    fn child(&self, name: &str, scope: Scope<'a>) -> Self {
        let mode = Mode { tracks_evaluation: false, ..self.mode };
        Self { scope, pointer: one_line(&child_pointer(&self.pointer, name)), mode }
    }

    fn with(&self, mode: Mode) -> Self {
        Self { scope: self.scope.clone(), pointer: self.pointer.clone(), mode }
    }

    fn reversed(&self) -> Self {
        self.with(Mode { is_reversed: !self.mode.is_reversed, projects: false, tracks_evaluation: false })
    }

    fn stricter(&self, change: &str) -> Difference {
        Difference { pointer: self.pointer.clone(), change: one_line(&change), is_certain: true }
    }

    fn undecided(&self, keyword: &str) -> Difference {
        Difference { is_certain: false, ..self.stricter(&format!("changes the keyword {keyword:?}")) }
    }
}

/// The addresses of two subschemas, and the context in which they are compared.
type Goal = (usize, usize, Mode, Vec<(usize, bool)>);

struct Walk<'a> {
    writer: &'a Document<'a>,
    reader: &'a Document<'a>,
    /// The goals that are proven or in progress. Assuming the latter ends the walk of a recursive schema.
    assumed: HashSet<Goal>,
    /// The same goals in order. A failure retracts those that may depend on it.
    trail: Vec<Goal>,
}

impl<'a> Walk<'a> {
    fn documents(&self, place: &Place<'a>) -> (&'a Document<'a>, &'a Document<'a>) {
        if place.mode.is_reversed { (self.reader, self.writer) } else { (self.writer, self.reader) }
    }

    /// Checks that data that matches `from` also matches `to`.
    fn check(&mut self, from: &'a Value, to: &'a Value, place: &Place<'a>) -> Outcome {
        let (source, target) = self.documents(place);
        let (from, to) = (source.resolve(from), target.resolve(to));
        if from.as_bool() == Some(false) {
            return Ok(());
        }
        if to.as_bool() == Some(false) {
            return Err(place.stricter("allows no value"));
        }
        let goal = (address(from), address(to), place.mode, place.scope.key());
        if target.keywords(to).0.is_empty() && !place.mode.tracks_evaluation
            || !self.assumed.insert(goal.clone())
        {
            return Ok(());
        }
        let start = self.trail.len();
        self.trail.push(goal);
        let outcome = self.check_keywords(from, to, place);
        if outcome.is_err() {
            for goal in self.trail.drain(start..) {
                self.assumed.remove(&goal);
            }
        }
        outcome
    }

    fn check_keywords(&mut self, from: &'a Value, to: &'a Value, place: &Place<'a>) -> Outcome {
        let (source, target) = self.documents(place);
        let (old, new) = (source.keywords(from), target.keywords(to));
        let place = &place.with(Mode {
            projects: place.mode.projects && !REMOVAL_SENSITIVE.iter().any(|keyword| new.has(keyword)),
            tracks_evaluation: place.mode.tracks_evaluation || new.has("unevaluatedProperties"),
            ..place.mode
        });
        let is_composed = COMPOSING.iter().any(|keyword| old.has(keyword) || new.has(keyword));
        self.check_assertions(&old, &new, place)
            .and_then(|()| self.check_properties(&old, &new, place))
            .and_then(|()| self.check_items(&old, &new, place))
            .and_then(|()| self.check_parts(from, to, place))
            .and_then(|()| self.check_alternatives(from, &new, "anyOf", place))
            .and_then(|()| self.check_alternatives(from, &new, "oneOf", place))
            .and_then(|()| self.check_conditions(&old, &new, place))
            .and_then(|()| self.check_unevaluated(from, to, place))
            .map_err(|found| Difference { is_certain: found.is_certain && !is_composed, ..found })
    }

    fn check_assertions(&self, old: &Keywords<'a>, new: &Keywords<'a>, place: &Place<'a>) -> Outcome {
        let (source, target) = self.documents(place);
        // Only draft 4 rejects 1.0 as an integer.
        let narrows_integers = target.draft == Draft::Draft4 && source.draft != Draft::Draft4;
        if narrows_integers && old.admits("number") && new.get("type").to_string().contains("integer") {
            return Err(place.undecided("$schema"));
        }
        for keyword in ASSERTIONS {
            if !new.has(keyword) || old.0.get(keyword) == new.0.get(keyword) {
                continue;
            }
            if keyword.starts_with("content") {
                return Err(place.undecided(keyword));
            }
            let reader = fragment(target, new, &[keyword]);
            let includes = |names: &[&str]| algebra::includes(&reader, &fragment(source, old, names), true);
            // Try the keyword alone first, because the algebra may not support one of the others.
            let verdict = includes(&[keyword]).filter(|included| *included).or_else(|| includes(&ASSERTIONS));
            if verdict != Some(true) {
                return Err(Difference {
                    is_certain: verdict.is_some(),
                    ..place.stricter(&describe(keyword, old, new))
                });
            }
        }
        Ok(())
    }

    fn check_properties(&mut self, old: &Keywords<'a>, new: &Keywords<'a>, place: &Place<'a>) -> Outcome {
        if !old.admits("object") {
            return Ok(());
        }
        if let Some(name) =
            elements(new.get("required")).filter_map(Value::as_str).find(|name| !old.requires(name))
        {
            return Err(place.stricter(&format!("requires the property {name:?}")));
        }
        let (old_rest, new_rest) = (old.get("additionalProperties"), new.get("additionalProperties"));
        let removes_rest = place.mode.projects && new.has("properties") && new_rest.as_bool() == Some(false);
        let (mut names, is_open) = (place.scope.names(), place.scope.is_open());
        if is_open {
            names.extend(
                members(old.get("properties")).chain(members(new.get("properties"))).map(|(name, _)| name),
            );
        }
        for name in names {
            let listed = old.get("properties").get(name);
            let to = match new.get("properties").get(name) {
                Some(to) => to,
                None if removes_rest || !new.patterns(name).is_empty() => continue,
                None if place.mode.tracks_evaluation && listed.is_some() => {
                    return Err(place.undecided("unevaluatedProperties"));
                }
                None => new_rest,
            };
            let from = listed.or_else(|| old.patterns(name).pop()).unwrap_or(old_rest);
            self.check(from, to, &place.child(name, place.scope.property(Some(name))))?;
        }
        let (old_patterns, new_patterns) = (old.get("patternProperties"), new.get("patternProperties"));
        if members(new_patterns).any(|(pattern, _)| old_patterns.get(pattern).is_none()) {
            return Err(place.undecided("patternProperties"));
        }
        let any = place.child("*", place.scope.property(None));
        for (pattern, from) in members(old_patterns) {
            match new_patterns.get(pattern) {
                Some(to) => self.check(from, to, &any)?,
                None if removes_rest => {}
                None => self.check(from, new_rest, &any)?,
            }
        }
        if is_open && !removes_rest {
            self.check(old_rest, new_rest, &any)?;
        }
        self.check(old.get("propertyNames"), new.get("propertyNames"), &any)
            .map_err(|_| place.undecided("propertyNames"))
    }

    fn check_items(&mut self, old: &Keywords<'a>, new: &Keywords<'a>, place: &Place<'a>) -> Outcome {
        if !old.admits("array") {
            return Ok(());
        }
        let ((old_leading, old_rest), (new_leading, new_rest)) = (old.items(), new.items());
        let any = place.child("*", place.scope.items());
        for index in 0..old_leading.len().max(new_leading.len()) {
            let (from, to) =
                (old_leading.get(index).unwrap_or(old_rest), new_leading.get(index).unwrap_or(new_rest));
            self.check(from, to, &place.child(&index.to_string(), any.scope.clone()))?;
        }
        self.check(old_rest, new_rest, &any)?;
        if !new.has("contains") {
            return Ok(());
        }
        let (from, to) = (old.get("contains"), new.get("contains"));
        let same_counts = ["minContains", "maxContains"].iter().all(|count| old.get(count) == new.get(count));
        if !old.has("contains")
            || !same_counts
            || new.has("maxContains") && self.check(to, from, &any.reversed()).is_err()
        {
            return Err(place.undecided("contains"));
        }
        self.check(from, to, &any)
    }

    /// Checks `allOf`, and a `$ref` that has sibling keywords.
    fn check_parts(&mut self, from: &'a Value, to: &'a Value, place: &Place<'a>) -> Outcome {
        let (source, target) = self.documents(place);
        let new = target.keywords(to);
        if new.has("$dynamicRef")
            || new.has("$recursiveRef")
            || new.has("$ref") && target.target(to).is_none()
        {
            return Err(Difference {
                is_certain: false,
                ..place.stricter("has a reference that cannot be compared")
            });
        }
        let mut candidates = parts(source, from);
        candidates.push(from);
        for (index, part) in parts(target, to).into_iter().enumerate() {
            any_of(&candidates, index, |candidate| self.check(candidate, part, place))?;
        }
        Ok(())
    }

    fn check_alternatives(
        &mut self,
        from: &'a Value,
        new: &Keywords<'a>,
        keyword: &str,
        place: &Place<'a>,
    ) -> Outcome {
        let (source, target) = self.documents(place);
        let old = source.keywords(from);
        let targets: Vec<_> = elements(new.get(keyword)).collect();
        if targets.is_empty() {
            return Ok(());
        }
        let overlaps =
            |index: usize| targets[..index].iter().any(|other| !target.are_disjoint(targets[index], other));
        if keyword == "oneOf" && (0..targets.len()).any(overlaps) {
            // A wider alternative could match data that another one matches too, so each must keep its meaning.
            if elements(old.get(keyword)).count() != targets.len() {
                return Err(place.undecided(keyword));
            }
            let mut pairs = elements(old.get(keyword)).zip(targets);
            return pairs.try_for_each(|(from, to)| self.check_equivalent(from, to, keyword, place));
        }
        let listed = [keyword, "anyOf", "oneOf"].into_iter().find(|keyword| old.has(keyword));
        let sources = listed.map_or_else(|| vec![from], |keyword| elements(old.get(keyword)).collect());
        for (index, alternative) in sources.into_iter().enumerate() {
            let mut place = place.clone();
            if !place.mode.is_reversed {
                place.scope = place.scope.within(alternative);
            }
            any_of(&targets, index, |to| self.check(alternative, to, &place))?;
        }
        Ok(())
    }

    fn check_equivalent(
        &mut self,
        from: &'a Value,
        to: &'a Value,
        keyword: &str,
        place: &Place<'a>,
    ) -> Outcome {
        self.check(from, to, &place.with(Mode { projects: false, ..place.mode }))?;
        self.check(to, from, &place.reversed()).map_err(|_| place.undecided(keyword))
    }

    fn check_conditions(&mut self, old: &Keywords<'a>, new: &Keywords<'a>, place: &Place<'a>) -> Outcome {
        if new.has("not")
            && (!old.has("not") || self.check(new.get("not"), old.get("not"), &place.reversed()).is_err())
        {
            return Err(place.undecided("not"));
        }
        if new.has("if") {
            if !old.has("if") {
                return Err(place.undecided("if"));
            }
            self.check_equivalent(old.get("if"), new.get("if"), "if", place)
                .map_err(|_| place.undecided("if"))?;
            self.check(old.get("then"), new.get("then"), place)?;
            self.check(old.get("else"), new.get("else"), place)?;
        }
        for keyword in ["dependencies", "dependentSchemas"] {
            for (name, to) in members(new.get(keyword)) {
                let from = old.get(keyword).get(name).unwrap_or(&ANYTHING);
                if !to.is_array() {
                    self.check(from, to, place)?;
                } else if from != to {
                    return Err(place.undecided(keyword));
                }
            }
        }
        Ok(())
    }

    /// Checks the keywords that apply to whatever the other keywords leave out.
    fn check_unevaluated(&mut self, from: &'a Value, to: &'a Value, place: &Place<'a>) -> Outcome {
        let (source, target) = self.documents(place);
        let (old, new) = (source.keywords(from), target.keywords(to));
        let is_reshaped = |keyword: &&str| {
            old.has(keyword) && !new.has(keyword)
                || elements(old.get(keyword)).count() > elements(new.get(keyword)).count()
        };
        let mut evaluating =
            COMPOSING.iter().chain(&["additionalProperties", "patternProperties", "then", "else"]);
        if place.mode.tracks_evaluation && evaluating.any(is_reshaped) {
            return Err(place.undecided("unevaluatedProperties"));
        }
        if new.has("unevaluatedItems") && from != to {
            return Err(place.undecided("unevaluatedItems"));
        }
        let (item, property) =
            (place.child("*", place.scope.items()), place.child("*", place.scope.property(None)));
        self.check(old.get("unevaluatedItems"), new.get("unevaluatedItems"), &item)?;
        self.check(old.get("unevaluatedProperties"), new.get("unevaluatedProperties"), &property)
            .map_err(|_| place.undecided("unevaluatedProperties"))
    }
}

/// Succeeds if `check` does for any candidate. Otherwise, returns the difference from the candidate at `index`, which is
/// the most likely counterpart. `candidates` must not be empty.
fn any_of<'a>(
    candidates: &[&'a Value],
    index: usize,
    mut check: impl FnMut(&'a Value) -> Outcome,
) -> Outcome {
    let likely = index.min(candidates.len() - 1);
    let Err(difference) = check(candidates[likely]) else { return Ok(()) };
    let mut others = (0..candidates.len()).filter(|other| *other != likely);
    if others.any(|other| check(candidates[other]).is_ok()) { Ok(()) } else { Err(difference) }
}

fn parts<'a>(document: &Document<'a>, schema: &'a Value) -> Vec<&'a Value> {
    document.target(schema).into_iter().chain(elements(document.keywords(schema).get("allOf"))).collect()
}

/// Returns a standalone schema with only the named assertions.
fn fragment(document: &Document<'_>, keywords: &Keywords<'_>, names: &[&str]) -> Value {
    let present = names.iter().filter(|name| keywords.has(name));
    let mut schema: Map<String, Value> =
        present.map(|name| ((*name).to_owned(), keywords.get(name).clone())).collect();
    if document.draft == Draft::Draft4 {
        schema.insert("$schema".to_owned(), "http://json-schema.org/draft-04/schema#".into());
    }
    Value::Object(schema)
}

fn describe(keyword: &str, old: &Keywords<'_>, new: &Keywords<'_>) -> String {
    if matches!(keyword, "enum" | "const")
        && let Some((before, after)) = old.constants().zip(new.constants())
        && let Some(value) = before.iter().find(|value| !after.contains(value))
    {
        return format!("does not allow the value {value}");
    }
    match old.0.get(keyword) {
        Some(before) => format!("sets {keyword} to {} instead of {before}", new.get(keyword)),
        None => format!("sets {keyword} to {}", new.get(keyword)),
    }
}
