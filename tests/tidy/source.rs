//! Loads the repository's source files and separates production code from test code.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// A Rust source file.
pub(crate) struct Source {
    /// Path relative to the repository root, with forward slashes.
    pub(crate) path: String,
    pub(crate) text: String,
    /// Number of lines before the inline test module, or the total if there is none.
    production_lines: usize,
}

impl Source {
    fn read(root: &Path, path: &Path) -> Self {
        let text = fs::read_to_string(path).expect("the source file should be readable");
        let production_lines = text
            .lines()
            .position(|line| line.starts_with("#[cfg(test)]"))
            .unwrap_or_else(|| text.lines().count());
        let path = path
            .strip_prefix(root)
            .expect("the path should be inside the repository")
            .to_str()
            .expect("the path should be UTF-8")
            .replace('\\', "/");
        Self { path, text, production_lines }
    }

    pub(crate) fn is_test(&self) -> bool {
        let file = self.path.rsplit('/').next().unwrap_or_default();
        let is_suite = self.path.starts_with("tests/") && !self.path.starts_with("tests/src/");
        is_suite || self.path.contains("/tests/") || file == "tests.rs" || file.ends_with("_tests.rs")
    }

    /// Returns the lines before the inline test module, numbered from 1.
    pub(crate) fn production(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().take(self.production_lines).enumerate().map(|(index, line)| (index + 1, line))
    }

    /// Returns the lines of the inline test module, or every line of a test file, numbered from 1.
    pub(crate) fn tests(&self) -> impl Iterator<Item = (usize, &str)> {
        let skipped = if self.is_test() { 0 } else { self.production_lines };
        self.text.lines().enumerate().skip(skipped).map(|(index, line)| (index + 1, line))
    }

    pub(crate) fn crate_name(&self) -> Option<&str> {
        self.path.strip_prefix("crates/")?.split('/').next()
    }
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ should have a parent directory").to_owned()
}

/// Returns every Rust source file, sorted by path.
pub(crate) fn sources() -> Vec<Source> {
    let root = root();
    files(&["crates", "tests", "benches"], "rs").iter().map(|path| Source::read(&root, path)).collect()
}

/// Recursively lists the files with `extension` in `folders`, which are relative to the repository root.
pub(crate) fn files(folders: &[&str], extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders: Vec<PathBuf> = folders.iter().map(|folder| root().join(folder)).collect();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() && entry.file_name() != "target" {
                folders.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}
