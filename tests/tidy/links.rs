//! Checks that relative links in Markdown files point to existing files and headings.

use std::path::Path;

use crate::source::{files, root};

/// Returns the lines of a Markdown file that are outside code blocks.
fn prose(path: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(path).expect("the document should be readable");
    let (mut lines, mut in_code) = (Vec::new(), false);
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        } else if !in_code {
            lines.push(line.to_owned());
        }
    }
    lines
}

/// Returns the anchor that GitHub and mdBook generate for a line, if it is a heading.
fn anchor(line: &str) -> Option<String> {
    let heading = line.strip_prefix('#')?.trim_start_matches('#').trim();
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|symbol| symbol.is_alphanumeric() || matches!(symbol, '-' | '_'));
    Some(anchor)
}

fn resolves(document: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { document.to_owned() } else { document.with_file_name(file) };
    let has_heading = || prose(&target).iter().any(|line| anchor(line).as_deref() == Some(fragment));
    target.exists() && (fragment.is_empty() || has_heading())
}

#[test]
fn relative_links_in_documents_resolve() {
    let mut documents = files(&["crates", "deploy", "docs"], "md");
    documents.extend(["README.md", "CHANGELOG.md"].map(|name| root().join(name)));
    let mut broken = Vec::new();
    for document in documents {
        let text = prose(&document).join("\n");
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("http") && !resolves(&document, link)) {
            broken.push(format!("{}: broken link to {link}", document.display()));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
