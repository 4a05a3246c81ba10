//! Checks for import cycles between the top-level modules of a crate.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Source, sources};

/// Maps each module of a crate to the modules that it imports from.
type Uses = BTreeMap<String, BTreeSet<String>>;

#[test]
fn top_level_modules_have_no_import_cycles() {
    let mut violations = Vec::new();
    for (name, uses) in crates() {
        for cycle in cycles(&uses).into_iter().filter(|cycle| top_level_modules(cycle) > 1) {
            violations.push(format!(
                "crates/{name}: import cycle between {cycle:?}. Move the shared items into a separate module."
            ));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn grouped_imports_are_expanded_and_cycles_are_detected() {
    let text = "use crate::{a::{B, C}, d::e::F};\nuse crate::g;\n";
    assert_eq!(paths(text, "x::y").into_iter().collect::<Vec<_>>(), ["a::B", "a::C", "d::e::F", "g"]);
    let text = "use self::z::Z;\nuse super::w;\nuse super::super::v::V;\nuse std::fmt;\n";
    assert_eq!(paths(text, "x::y").into_iter().collect::<Vec<_>>(), ["v::V", "x::w", "x::y::z::Z"]);
    let uses =
        |file: &str, used: &[&str]| (file.to_owned(), used.iter().map(|&file| file.to_owned()).collect());
    let graph =
        Uses::from([uses("a", &["b::x"]), uses("b::x", &["c"]), uses("c", &["a"]), uses("d", &["a"])]);
    assert_eq!(cycles(&graph), [BTreeSet::from(["a".to_owned(), "b::x".to_owned(), "c".to_owned()])]);
}

fn crates() -> BTreeMap<String, Uses> {
    let sources = sources();
    let mut crates: BTreeMap<String, BTreeMap<String, &Source>> = BTreeMap::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        let Some((name, module)) = source.crate_name().zip(module(source)) else { continue };
        crates.entry(name.to_owned()).or_default().insert(module, source);
    }
    let uses = |files: &BTreeMap<String, &Source>| -> Uses {
        let used = |source: &Source| {
            let production: String = source.production().map(|(_, line)| format!("{line}\n")).collect();
            let module = module(source).unwrap_or_default();
            let used = paths(&production, &module);
            used.iter().filter_map(|path| file_of(path, files)).filter(|file| *file != module).collect()
        };
        files.iter().map(|(module, source)| (module.clone(), used(source))).collect()
    };
    crates.iter().map(|(name, files)| (name.clone(), uses(files))).collect()
}

/// Returns the module path relative to the crate root, or `None` for the root itself, which refers to every module.
fn module(source: &Source) -> Option<String> {
    let (_, file) = source.path.strip_prefix("crates/")?.split_once("/src/")?;
    let module = file.strip_suffix(".rs")?.replace('/', "::");
    (module != "lib" && module != "main").then_some(module)
}

/// Returns the crate-relative paths imported by `text`, the source of `module`. Grouped imports are expanded.
fn paths(text: &str, module: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for item in text.split("use ").skip(1) {
        let item: String = item.split(';').next().unwrap_or_default().split_whitespace().collect();
        let (mut base, mut rest) = (module, item.as_str());
        if let Some(below_root) = item.strip_prefix("crate::") {
            (base, rest) = ("", below_root);
        } else if let Some(below) = item.strip_prefix("self::") {
            rest = below;
        } else if !item.starts_with("super::") {
            continue;
        }
        while let Some(above) = rest.strip_prefix("super::") {
            (base, rest) = (base.rsplit_once("::").map_or("", |(parent, _)| parent), above);
        }
        let prefix = if base.is_empty() { String::new() } else { format!("{base}::") };
        expand(&prefix, rest, &mut found);
    }
    found
}

fn expand(prefix: &str, tree: &str, found: &mut BTreeSet<String>) {
    let Some((path, group)) = tree.split_once('{') else {
        found.insert(format!("{prefix}{tree}"));
        return;
    };
    let prefix = format!("{prefix}{path}");
    let (mut depth, mut start) = (0, 0);
    for (at, char) in group.char_indices() {
        match char {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                if start < at {
                    expand(&prefix, &group[start..at], found);
                }
                start = at + 1;
            }
            _ => {}
        }
    }
}

/// Returns the module that defines `path`, which is its longest prefix in `files`.
fn file_of(path: &str, files: &BTreeMap<String, &Source>) -> Option<String> {
    let ends = path.match_indices("::").map(|(at, _)| at).chain([path.len()]).collect::<Vec<_>>();
    ends.iter().rev().map(|&end| path[..end].to_owned()).find(|module| files.contains_key(module))
}

/// Returns the strongly connected components that contain more than one module.
fn cycles(uses: &Uses) -> Vec<BTreeSet<String>> {
    let reached: BTreeMap<&String, BTreeSet<String>> =
        uses.keys().map(|file| (file, reach(file, uses))).collect();
    let cycle = |file: &String| -> BTreeSet<String> {
        let mutual = reached[file].iter().filter(|other| reached[*other].contains(file));
        mutual.cloned().collect()
    };
    let cycles: BTreeSet<_> = uses.keys().map(cycle).filter(|cycle| cycle.len() > 1).collect();
    cycles.into_iter().collect()
}

fn reach(from: &str, uses: &Uses) -> BTreeSet<String> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(file) = next.pop() {
        next.extend(uses[file].iter().filter(|used| reached.insert((*used).clone())).map(String::as_str));
    }
    reached
}

/// Returns the number of top-level modules that a cycle spans.
fn top_level_modules(cycle: &BTreeSet<String>) -> usize {
    cycle.iter().map(|file| file.split("::").next()).collect::<BTreeSet<_>>().len()
}
