//! Text-based checks: banned patterns, determinism, sleeps in tests, and documentation.

use crate::source::{Source, files, sources};

struct Rule {
    advice: &'static str,
    patterns: &'static [&'static str],
    /// Path prefixes that are exempt from the rule.
    except: &'static [&'static str],
}

const BANNED: &[Rule] = &[
    Rule {
        advice: "use a bounded queue, so that it applies backpressure",
        patterns: &["unbounded_channel", "mpsc::unbounded", "std::sync::mpsc::channel"],
        except: &[],
    },
    Rule {
        advice: "spawn through a TaskTracker, because failures in detached tasks go unnoticed",
        patterns: &["tokio::spawn(", "tokio::task::spawn(", "task::spawn_local("],
        except: &["crates/environment/src/simulated.rs"],
    },
    Rule {
        advice: "start threads through the Environment",
        patterns: &["std::thread::spawn", "thread::Builder"],
        except: &["crates/environment/"],
    },
    Rule {
        advice: "direct file access is limited to storage, TLS, the server and the CLI",
        patterns: &["std::fs::", "use std::fs", "tokio::fs"],
        except: &[
            "crates/log/",
            "crates/tls/",
            "crates/server/",
            "crates/cli/",
            "crates/proto/build.rs",
            "crates/catalog/src/view_store",
            "tests/src/",
        ],
    },
    Rule {
        advice: "finish the work or remove it",
        patterns: &[
            "todo!(",
            "unimplemented!(",
            "TODO",
            "FIXME",
            "XXX",
            "for now",
            "in a real ",
            "placeholder",
            "simplified",
        ],
        except: &[],
    },
    Rule {
        advice: "use a typed error, so that callers can decide whether to retry",
        patterns: &[
            "Other(String)",
            "Internal(String)",
            "Unknown(String)",
            "Generic(String)",
            "Result<(), String>",
            "&'static str>;",
        ],
        except: &[],
    },
    Rule { advice: "do not use banner comments", patterns: &["// ---", "// ===", "// ***"], except: &[] },
];

/// Identifiers that a deterministic state machine must not use.
const NONDETERMINISTIC: &[&str] =
    &["SystemTime", "Instant", "rand::", "HashMap", "HashSet", "f32", "f64", "std::env", "now()"];

#[test]
fn production_code_has_no_banned_patterns() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for rule in BANNED.iter().filter(|rule| !rule.except.iter().any(|part| source.path.starts_with(part)))
        {
            for (number, line) in source.production() {
                if let Some(pattern) = rule.patterns.iter().find(|pattern| line.contains(**pattern)) {
                    violations.push(format!(
                        "{}:{number}: `{pattern}` is not allowed: {}",
                        source.path, rule.advice
                    ));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn state_machines_are_deterministic() {
    let is_state = |source: &&Source| {
        let replicated = ["partition", "catalog"].contains(&source.crate_name().unwrap_or_default())
            && (source.path.ends_with("/state.rs") || source.path.contains("/state/"));
        let delivery_paths = [
            "crates/delivery/src/subscription/",
            "crates/delivery/src/retry.rs",
            "crates/delivery/src/circuit_breaker",
        ];
        let machine = replicated || delivery_paths.iter().any(|path| source.path.starts_with(path));
        machine && !source.is_test()
    };
    let sources = sources();
    let machines: Vec<&Source> = sources.iter().filter(is_state).collect();
    assert!(machines.len() >= 2, "no state machine sources found; update the paths in this test");
    let mut violations = Vec::new();
    for source in machines {
        for (number, line) in source.production().filter(|(_, line)| !line.trim_start().starts_with("//")) {
            if let Some(pattern) = NONDETERMINISTIC.iter().find(|pattern| line.contains(**pattern)) {
                violations.push(format!(
                    "{}:{number}: `{pattern}` is not allowed in a deterministic state machine",
                    source.path
                ));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn tests_do_not_sleep_and_are_not_ignored() {
    let mut violations = Vec::new();
    // Sleeping only advances a virtual clock in the simulation and its environment. This file contains the patterns
    // itself.
    let exempt = ["tests/tidy/", "tests/simulation/", "crates/environment/"];
    for source in sources().iter().filter(|source| !exempt.iter().any(|path| source.path.starts_with(path))) {
        for (number, line) in source.tests() {
            if line.contains("sleep(") || line.contains("#[ignore") {
                violations.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
        }
    }
    assert!(
        violations.is_empty(),
        "tests must wait for a condition instead of sleeping, and must not be ignored:\n{}",
        violations.join("\n")
    );
}

#[test]
fn every_module_has_a_doc_comment() {
    let undocumented: Vec<String> = sources()
        .iter()
        .filter(|source| !source.is_test() && !source.text.starts_with("//!"))
        .map(|source| source.path.clone())
        .collect();
    assert!(
        undocumented.is_empty(),
        "these files must start with a `//!` comment:\n{}",
        undocumented.join("\n")
    );
}

#[test]
fn files_do_not_refer_to_the_development_environment() {
    // The patterns are split so that this file does not match them.
    let patterns = [
        concat!("/wo", "rk/"),
        concat!("claude", ".ai"),
        concat!("this ", "session"),
        concat!("the ", "issue says"),
    ];
    let mut violations = Vec::new();
    let folders = ["crates", "tests", "benches", "deploy", "proto", "docs"];
    for extension in ["rs", "md", "toml", "proto", "yaml", "py", "sh"] {
        for path in files(&folders, extension) {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            if let Some(pattern) = patterns.iter().find(|pattern| text.contains(**pattern)) {
                violations.push(format!("{}: remove the reference to `{pattern}`", path.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
