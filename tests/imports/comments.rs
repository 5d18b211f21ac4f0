//! A comment gives its reason in place, and refers to no document that the repository lacks.

use std::fs;

use crate::sources::{root, rust_files};

#[test]
fn comments_cite_no_issue_or_plan() {
    let mut found = Vec::new();
    let files = ["src", "tests"].into_iter().flat_map(|directory| rust_files(&root().join(directory)));
    for path in files {
        let code = fs::read_to_string(&path).unwrap();
        let comments = code.lines().enumerate().filter_map(|(n, line)| Some((n + 1, line.split_once("//")?.1)));
        found.extend(comments.filter(|(_, c)| is_citation(c)).map(|(n, c)| format!("{}:{n}:{c}", path.display())));
    }
    assert!(found.is_empty(), "give the reason instead: {found:#?}");
}

#[test]
fn issues_and_plans_count_as_citations_but_standards_do_not() {
    for comment in [" as rule 12 says", " (rules 3, 7)", " (design, section 4)", " see issue 7", " of Issue #12"] {
        assert!(is_citation(comment), "{comment}");
    }
    for comment in [" RFC 6455, section 7.1.1", " rules of a namespace", " the rule that a test breaks", " by design"] {
        assert!(!is_citation(comment), "{comment}");
    }
}

/// Returns whether a comment refers to a numbered rule, an issue or a section of a design document.
fn is_citation(comment: &str) -> bool {
    let words: Vec<String> = comment.split_whitespace().map(str::to_lowercase).collect();
    let is_numbered = |pair: &[String]| {
        let noun = pair[0].trim_matches(['(', ',', ';']);
        let has_number = pair[1].trim_start_matches('#').starts_with(|c: char| c.is_ascii_digit());
        has_number && ["rule", "rules", "issue", "issues"].contains(&noun)
    };
    let is_design = |pair: &[String]| pair[0].trim_matches('(') == "design," && pair[1].starts_with("section");
    words.windows(2).any(|pair| is_numbered(pair) || is_design(pair))
}
