//! Checks that dependencies between crates follow the architecture.

use std::{collections::BTreeSet, fs};

use toml::Table;

use crate::source::{root, sources};

/// Leaf crates that any crate may depend on.
const LEAF_CRATES: &[&str] = &["codec", "dial", "environment", "fairness", "metrics", "tls"];

/// The workspace crates that each crate may depend on, in addition to [`LEAF_CRATES`]. Every crate except `log` and `proto`
/// may also depend on `model`.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("codec", &[]),
    ("dial", &[]),
    ("environment", &[]),
    ("fairness", &[]),
    ("metrics", &[]),
    ("tls", &[]),
    ("model", &[]),
    ("proto", &[]),
    ("api", &["proto"]),
    ("log", &[]),
    ("raft", &["log"]),
    ("partition", &["raft", "log"]),
    ("catalog", &["raft", "log"]),
    ("sandbox", &[]),
    ("json-schema", &["sandbox"]),
    ("cluster", &["partition", "catalog", "raft", "log"]),
    ("ingest", &["api", "catalog", "json-schema", "cluster", "partition"]),
    ("sinks", &["proto", "api"]),
    ("activity", &["cluster", "partition", "catalog", "sinks", "proto"]),
    ("delivery", &["activity", "cluster", "partition", "catalog", "json-schema", "sinks"]),
    ("query", &["delivery", "cluster", "partition", "catalog"]),
    (
        "control",
        &["query", "activity", "catalog", "json-schema", "sinks", "delivery", "cluster", "partition"],
    ),
    (
        "node",
        &["control", "delivery", "activity", "sinks", "ingest", "cluster", "catalog", "partition", "raft"],
    ),
    ("edge", &["control", "ingest", "proto", "api"]),
    ("client", &["proto"]),
    ("testkit", &["client", "proto"]),
    ("bench", &["client", "proto"]),
    ("cli", &["bench", "client", "proto", "api"]),
    (
        "server",
        &[
            "activity",
            "node",
            "edge",
            "ingest",
            "cluster",
            "partition",
            "raft",
            "log",
            "delivery",
            "sinks",
            "catalog",
            "json-schema",
            "sandbox",
            "control",
            "proto",
            "client",
            "cli",
        ],
    ),
];

#[test]
fn crates_have_only_allowed_dependencies() {
    let mut violations = Vec::new();
    let mut listed = BTreeSet::new();
    for (name, allowed) in ALLOWED_DEPENDENCIES {
        listed.insert((*name).to_owned());
        let manifest = fs::read_to_string(root().join(format!("crates/{name}/Cargo.toml")))
            .expect("the manifest should be readable");
        let manifest: Table = toml::from_str(&manifest).expect("the manifest should be valid TOML");
        let Some(dependencies) = manifest["dependencies"].as_table() else { continue };
        for used in dependencies.keys().filter_map(|key| key.strip_prefix("fanfare-")) {
            let is_allowed_model = used == "model" && !["log", "proto"].contains(name);
            if !is_allowed_model && !LEAF_CRATES.contains(&used) && !allowed.contains(&used) {
                violations.push(format!("crates/{name} must not depend on fanfare-{used}"));
            }
        }
    }
    for entry in fs::read_dir(root().join("crates"))
        .expect("crates/ should be readable")
        .flatten()
        .filter(|entry| entry.path().is_dir())
    {
        let name = entry.file_name().into_string().expect("the name should be UTF-8");
        if !listed.contains(&name) {
            violations.push(format!("crates/{name} is missing from ALLOWED_DEPENDENCIES"));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn only_the_raft_crate_uses_openraft() {
    let leaks: Vec<String> = sources()
        .iter()
        .filter(|source| source.crate_name() != Some("raft"))
        .filter(|source| !source.path.starts_with("tests/tidy/"))
        .flat_map(|source| {
            let named = source
                .production()
                .filter(|(_, line)| line.contains("openraft::") || line.contains("use openraft"));
            named.map(|(number, _)| format!("{}:{number}", source.path)).collect::<Vec<_>>()
        })
        .collect();
    assert!(leaks.is_empty(), "openraft is used outside crates/raft:\n{}", leaks.join("\n"));
}

#[test]
fn partitions_are_looked_up_in_the_directory() {
    let mut violations = Vec::new();
    for source in
        sources().iter().filter(|source| !source.is_test() && source.crate_name() != Some("cluster"))
    {
        let stores_partitions = source.production().any(|(_, line)| {
            [": Vec<Partition>", "&[Partition]"].iter().any(|pattern| line.contains(pattern))
        });
        if stores_partitions {
            violations.push(format!(
                "{} stores a list of partitions. Look them up in fanfare_cluster::Directory instead.",
                source.path
            ));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
