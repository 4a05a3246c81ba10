//! The subschemas that a document applies, and the sums over them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::{
    Excess, NESTED_LEVELS, SUBSCHEMAS_MAX, StepTable, Unresolved,
    pattern::{pattern_bytes, pattern_steps},
};
use crate::DATA_DEPTH_MAX;

/// Steps of a metaschema for one value.
const METASCHEMA_STEPS: u64 = 1_000;
/// Targets of all references. Names that are repeated multiply them.
const FOLLOWED_MAX: usize = 10 * SUBSCHEMAS_MAX;
/// Steps for each value of an array whose items must be unique: they are copied.
const UNIQUE_STEPS: u64 = 40;
/// Memory of a subschema, and of each value in the document, once compiled: as measured, rounded up.
const SUBSCHEMA_BYTES: u64 = 512;
const VALUE_BYTES: u64 = 128;

#[derive(Default)]
pub(super) struct Subschema {
    pointer: String,
    own: u64,
    /// Steps for each value of the whole subtree.
    deep: u64,
    /// Steps for each child.
    child: u64,
    in_place: Vec<usize>,
    /// At most one of them is applied to a child.
    one_child: Vec<usize>,
    /// All of them may be applied to a child.
    every_child: Vec<usize>,
    /// The subschemas in place are applied again for each child, to learn which were looked at.
    pub(super) evaluates: bool,
}

/// The subschemas that a document applies, from its root on.
pub(super) struct Graph<'doc> {
    pub(super) nodes: Vec<Subschema>,
    by_address: BTreeMap<usize, usize>,
    /// Discovered and not looked into.
    open: Vec<(usize, &'doc Value)>,
    /// Values with an identifier, by its [`last_segment`].
    resources: BTreeMap<String, Vec<&'doc Value>>,
    /// By the address of an object: the nearest one around it that has an identifier, or the root.
    enclosing: BTreeMap<usize, &'doc Value>,
    anchors: BTreeMap<&'doc str, Vec<&'doc Value>>,
    /// Values with `$recursiveAnchor`.
    recursive: Vec<&'doc Value>,
    /// Values that references were followed to, or looked up in.
    followed: usize,
    root: &'doc Value,
    /// Memory of the compiled patterns, about.
    pattern_bytes: u64,
    pub(super) unresolved: Option<Unresolved>,
}

impl<'doc> Graph<'doc> {
    pub(super) fn new(root: &'doc Value) -> Self {
        let mut graph = Self {
            nodes: Vec::new(),
            by_address: BTreeMap::new(),
            open: Vec::new(),
            // A document without an identifier has a base URI without a path.
            resources: BTreeMap::from([(String::new(), vec![root])]),
            enclosing: BTreeMap::new(),
            anchors: BTreeMap::new(),
            recursive: Vec::new(),
            followed: 0,
            root,
            pattern_bytes: 0,
            unresolved: None,
        };
        graph.collect_names(root, root);
        graph
    }

    fn collect_names(&mut self, value: &'doc Value, mut enclosing: &'doc Value) {
        match value {
            Value::Object(members) => {
                self.enclosing.insert(address(value), enclosing);
                for id in identifiers(value) {
                    let (uri, anchor) = id.split_once('#').unwrap_or((id, ""));
                    if !uri.is_empty() {
                        self.resources.entry(last_segment(uri)).or_default().push(value);
                        enclosing = value;
                    }
                    if !anchor.is_empty() {
                        self.anchors.entry(anchor).or_default().push(value);
                    }
                }
                let anchors = ["$anchor", "$dynamicAnchor"].map(|keyword| members.get(keyword)?.as_str());
                for anchor in anchors.into_iter().flatten() {
                    self.anchors.entry(anchor).or_default().push(value);
                }
                self.recursive.extend((value["$recursiveAnchor"] == true).then_some(value));
                members.values().for_each(|member| self.collect_names(member, enclosing));
            }
            Value::Array(items) => items.iter().for_each(|item| self.collect_names(item, enclosing)),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }

    /// Everything that a fragment in `subschema` may be relative to: the draft decides which identifiers count.
    fn resources_around(&self, subschema: &'doc Value) -> Vec<&'doc Value> {
        let outer = |inner: &&'doc Value| {
            self.enclosing.get(&address(inner)).copied().filter(|outer| !std::ptr::eq(*outer, *inner))
        };
        let is_resource = |value: &&Value| {
            std::ptr::eq(*value, self.root) || identifiers(value).any(|id| !id.starts_with('#'))
        };
        std::iter::successors(Some(subschema), outer).filter(is_resource).collect()
    }

    pub(super) fn build(&mut self) -> Result<(), Excess> {
        self.node(self.root, String::new());
        while let Some((index, value)) = self.open.pop() {
            if self.nodes.len() > SUBSCHEMAS_MAX || self.followed > FOLLOWED_MAX {
                return Err(Excess::Subschemas);
            }
            self.look_into(index, value);
        }
        Ok(())
    }

    /// Index of the subschema; it is looked into later.
    fn node(&mut self, value: &'doc Value, pointer: String) -> usize {
        let address = address(value);
        if let Some(&index) = self.by_address.get(&address) {
            return index;
        }
        let index = self.nodes.len();
        self.nodes.push(Subschema { pointer, own: 1, ..Subschema::default() });
        self.by_address.insert(address, index);
        self.open.push((index, value));
        index
    }

    fn look_into(&mut self, index: usize, subschema: &'doc Value) {
        let Value::Object(keywords) = subschema else { return };
        let mut found = Subschema { own: 1 + keywords.len() as u64, ..Subschema::default() };
        let place = self.nodes[index].pointer.clone();
        for (keyword, value) in keywords {
            match (keyword.as_str(), value.as_str()) {
                ("$ref" | "$dynamicRef" | "$recursiveRef", Some(reference)) => {
                    let mut targets = self.targets(reference, subschema, &mut found);
                    // The validation may have passed any of them.
                    targets.extend(self.recursive.iter().filter(|_| keyword == "$recursiveRef"));
                    let place =
                        reference.strip_prefix('#').map_or_else(|| reference.to_owned(), percent_decoded);
                    found.in_place.extend(self.follow(targets, &place));
                }
                _ => self.keyword(keyword, value, &format!("{place}/{}", escaped(keyword)), &mut found),
            }
        }
        found.pointer = place;
        self.nodes[index] = found;
    }

    fn keyword(&mut self, keyword: &str, value: &'doc Value, place: &str, found: &mut Subschema) {
        match keyword {
            "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" | "dependentSchemas" => {
                found.in_place.extend(self.children(value, place, keyword == "dependentSchemas"));
            }
            "dependencies" => {
                found.own += size_of(value);
                found.in_place.extend(self.children(value, place, true));
            }
            "properties" => {
                found.own += value.as_object().map_or(0, |members| members.len() as u64);
                found.one_child.extend(self.children(value, place, true));
            }
            "patternProperties" => {
                for pattern in value.as_object().into_iter().flat_map(Map::keys) {
                    found.child += pattern_steps(pattern);
                    self.pattern_bytes += pattern_bytes(pattern);
                }
                found.every_child.extend(self.children(value, place, true));
            }
            "additionalProperties" | "items" | "prefixItems" | "additionalItems" => {
                found.one_child.extend(self.children(value, place, false));
            }
            "contains" | "propertyNames" => {
                found.every_child.extend(self.children(value, place, false));
            }
            "unevaluatedProperties" | "unevaluatedItems" => {
                found.evaluates = true;
                found.every_child.extend(self.children(value, place, false));
            }
            "contentSchema" => found.in_place.extend(self.children(value, place, false)),
            "enum" | "const" => found.own = found.own.saturating_add(size_of(value)),
            "required" | "dependentRequired" => found.own += size_of(value),
            "pattern" => {
                found.own += value.as_str().map_or(0, pattern_steps);
                self.pattern_bytes += value.as_str().map_or(0, pattern_bytes);
            }
            "uniqueItems" => found.deep += UNIQUE_STEPS,
            _ => {}
        }
    }

    /// Subschemas of a keyword: its value, or the members or items of its value.
    fn children(&mut self, value: &'doc Value, place: &str, by_name: bool) -> Vec<usize> {
        match value {
            Value::Object(members) if by_name => {
                let subschemas = members.iter().filter(|(_, member)| !member.is_array());
                subschemas
                    .map(|(name, member)| self.node(member, format!("{place}/{}", escaped(name))))
                    .collect()
            }
            Value::Array(items) => {
                let items = items.iter().enumerate();
                items.map(|(at, item)| self.node(item, format!("{place}/{at}"))).collect()
            }
            value => vec![self.node(value, place.to_owned())],
        }
    }

    /// Every subschema that a reference may mean: more than one only adds to the bound.
    fn targets(
        &mut self,
        reference: &str,
        subschema: &'doc Value,
        found: &mut Subschema,
    ) -> Vec<&'doc Value> {
        let (uri, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let is_metaschema = is_metaschema(uri);
        if is_metaschema {
            found.own += METASCHEMA_STEPS;
            // A metaschema validates subschemas by whatever extends it.
            let extending = self.anchors.get("meta").into_iter().flatten().chain(&self.recursive);
            found.one_child.extend(self.follow(extending.copied().collect(), "meta"));
        }
        let bases = match uri {
            "" => self.resources_around(subschema),
            _ if uri.starts_with('?') => Vec::new(),
            _ => [&*last_segment(uri), "?"]
                .iter()
                .filter_map(|name| self.resources.get(*name))
                .flatten()
                .copied()
                .collect(),
        };
        self.followed += bases.len();
        let decoded = percent_decoded(fragment);
        let targets: Vec<_> = if decoded.is_empty() || decoded.starts_with('/') {
            bases.iter().filter_map(|base| base.pointer(&decoded)).collect()
        } else {
            let names = [fragment, &decoded].into_iter().filter(|_| !bases.is_empty());
            names.filter_map(|name| self.anchors.get(name)).flatten().copied().collect()
        };
        if targets.is_empty() && !is_metaschema {
            let is_inside = !bases.is_empty();
            self.unresolved.get_or_insert_with(|| Unresolved {
                reference: reference.chars().take(256).collect(),
                is_inside,
            });
        }
        targets
    }

    /// The indexes of the targets, each once.
    fn follow(&mut self, targets: Vec<&'doc Value>, place: &str) -> BTreeSet<usize> {
        self.followed += targets.len();
        targets.into_iter().map(|target| self.node(target, place.to_owned())).collect()
    }

    /// Indexes, every subschema after those that it applies in place.
    pub(super) fn in_place_order(&self) -> Result<Vec<usize>, Excess> {
        #[derive(Clone, Copy, PartialEq)]
        enum Mark {
            New,
            Entered,
            Left,
        }
        let mut marks = vec![Mark::New; self.nodes.len()];
        let mut order = Vec::with_capacity(self.nodes.len());
        for start in 0..self.nodes.len() {
            let mut path = vec![(start, 0)];
            while let Some((index, next)) = path.last_mut() {
                if *next == 0 && marks[*index] == Mark::Left {
                    path.pop();
                    continue;
                }
                marks[*index] = Mark::Entered;
                let Some(&target) = self.nodes[*index].in_place.get(*next) else {
                    marks[*index] = Mark::Left;
                    order.push(*index);
                    path.pop();
                    continue;
                };
                *next += 1;
                match marks[target] {
                    Mark::New => path.push((target, 0)),
                    Mark::Entered => {
                        return Err(Excess::Endless { pointer: self.nodes[target].pointer.clone() });
                    }
                    Mark::Left => {}
                }
            }
        }
        Ok(order)
    }

    /// Bound of the subschemas that the validator compiles: those in place once more for each `unevaluated*`.
    pub(super) fn compiled(&self, order: &[usize]) -> u64 {
        let mut in_place = vec![0_u64; self.nodes.len()];
        let mut total = 0_u64;
        for &index in order {
            let node = &self.nodes[index];
            let inner = node.in_place.iter().fold(0_u64, |sum, &at| sum.saturating_add(in_place[at]));
            in_place[index] = inner.saturating_mul(if node.evaluates { 2 } else { 1 }).saturating_add(1);
            if node.evaluates {
                total = total.saturating_add(in_place[index]);
            }
        }
        total.saturating_add(self.nodes.len() as u64)
    }

    /// Memory of the validator of so many subschemas, about: within a factor of three for ordinary documents.
    pub(super) fn memory_bytes(&self, compiled: u64) -> u64 {
        let values = size_of(self.root).saturating_mul(VALUE_BYTES);
        compiled.saturating_mul(SUBSCHEMA_BYTES).saturating_add(values).saturating_add(self.pattern_bytes)
    }

    /// The longest chain of subschemas within each other: from the root by depth of data, ascending; and from any subschema for
    /// data of [`NESTED_LEVELS`] levels.
    pub(super) fn chains(&self, order: &[usize]) -> (Vec<u32>, u32) {
        let (mut from_root, mut longest) = (Vec::new(), 0);
        let mut below = vec![0_u32; self.nodes.len()];
        for depth in 0..=DATA_DEPTH_MAX {
            let mut here = vec![0_u32; self.nodes.len()];
            for &index in order {
                let node = &self.nodes[index];
                let children = node.one_child.iter().chain(&node.every_child).map(|&at| below[at]);
                here[index] = 1 + node.in_place.iter().map(|&at| here[at]).chain(children).max().unwrap_or(0);
            }
            from_root.push(here[0]);
            if depth == NESTED_LEVELS {
                longest = here.iter().copied().max().unwrap_or(0);
            }
            below = here;
        }
        (from_root, longest)
    }

    pub(super) fn steps(&self, order: &[usize], width: u64) -> StepTable {
        let count = self.nodes.len();
        // By subschema: steps at a level, and steps for each value of the subtree.
        let (mut level, mut deep) = (vec![0_u64; count], vec![0_u64; count]);
        let mut table = StepTable { by_level: Vec::new(), deep: Vec::new() };
        for depth in 0..=DATA_DEPTH_MAX {
            let (mut next_level, mut next_deep) = (vec![0_u64; count], vec![0_u64; count]);
            for &index in order {
                let node = &self.nodes[index];
                let times = if node.evaluates { width.saturating_add(2) } else { 1 };
                let in_place = |of: &[u64]| {
                    let sum = node.in_place.iter().fold(0_u64, |sum, &at| sum.saturating_add(of[at]));
                    sum.saturating_mul(times)
                };
                let (own, child) = if depth == 0 { (node.own, 0) } else { (0, node.child) };
                let here = in_place(&next_level).saturating_add(own).saturating_add(child);
                next_level[index] = here.saturating_add(node.children(&level));
                let here = in_place(&next_deep).saturating_add(node.deep);
                next_deep[index] = here.saturating_add(node.children(&deep));
            }
            (level, deep) = (next_level, next_deep);
            table.by_level.push(level[0]);
            table.deep.push(deep[0]);
        }
        table
    }
}

impl Subschema {
    /// The bound for one child.
    fn children(&self, of: &[u64]) -> u64 {
        let one = self.one_child.iter().map(|&at| of[at]).max().unwrap_or(0);
        self.every_child.iter().fold(one, |sum, &at| sum.saturating_add(of[at]))
    }
}

fn address(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

/// `$id`, and `id` of draft 4.
fn identifiers(value: &Value) -> impl Iterator<Item = &str> {
    ["$id", "id"].into_iter().filter_map(|keyword| value.get(keyword)?.as_str())
}

fn is_metaschema(uri: &str) -> bool {
    let path = ["http", "https"]
        .iter()
        .find_map(|scheme| uri.strip_prefix(scheme)?.strip_prefix("://json-schema.org/"));
    path.is_some_and(|path| !percent_decoded(path).contains(".."))
}

/// The same for any two URI references that may resolve to one URI (RFC 3986, sections 5.2 and 6.2.2). Empty of a directory; `?` of
/// a query alone, which keeps any path.
fn last_segment(uri: &str) -> String {
    let uri = match uri.split_once('?') {
        Some(("", _)) => return "?".to_owned(),
        Some((before, _)) => before,
        None => uri,
    };
    let uri = uri.split_once(':').filter(|(scheme, _)| !scheme.contains('/')).map_or(uri, |(_, rest)| rest);
    let path = uri.strip_prefix("//").map_or(uri, |rest| rest.find('/').map_or("", |at| &rest[at..]));
    let segment = percent_decoded(path.rsplit('/').next().unwrap_or_default());
    if segment.chars().all(|character| character == '.') { String::new() } else { segment }
}

/// Values within the value, and units of text.
fn size_of(value: &Value) -> u64 {
    match value {
        Value::Array(items) => 1 + items.iter().map(size_of).sum::<u64>(),
        Value::Object(members) => 1 + members.values().map(|member| 1 + size_of(member)).sum::<u64>(),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => 1,
    }
}

fn escaped(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

fn percent_decoded(fragment: &str) -> String {
    let bytes = fragment.as_bytes();
    let mut decoded = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let hex = fragment.get(at + 1..at + 3).and_then(|hex| u8::from_str_radix(hex, 16).ok());
        match hex.filter(|_| byte == b'%') {
            Some(value) => {
                decoded.push(value);
                at += 3;
            }
            None => {
                decoded.push(byte);
                at += 1;
            }
        }
    }
    String::from_utf8_lossy(&decoded).into_owned()
}
