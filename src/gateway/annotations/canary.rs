//! The canary annotations.

use crate::matching::{Matcher, Pattern};

use super::parser::Parser;

/// The values of a header or cookie that force a request to the canary (`true`) or away from it.
const WORDS: [(&str, bool); 2] = [("always", true), ("never", false)];

pub struct Canary {
    pub weight: u32,
    pub total: u32,
    /// Header matches that force a request to the canary (`true`) or away from it (`false`). The first one decides.
    pub headers: Vec<((String, Matcher), bool)>,
}

pub(super) fn read(parser: &mut Parser) -> Option<Canary> {
    let headers = [by_header(parser), by_cookie(parser)].concat();
    let total = parser.parsed("canary-weight-total").unwrap_or(100_u32).max(1);
    let weight = parser.parsed("canary-weight").unwrap_or(0);
    let is_on = parser.flag("canary");
    if is_on.is_none() && (weight > 0 || !headers.is_empty()) {
        parser.warn("InvalidAnnotation", "the canary-* annotations are ignored, since canary is not \"true\"".into());
    }
    (is_on == Some(true)).then_some(Canary { weight, total, headers })
}

fn by_header(parser: &mut Parser) -> Vec<((String, Matcher), bool)> {
    let value = parser.take("canary-by-header-value").map(|value| Matcher::Exact(value.into()));
    let has_pattern = parser.peek("canary-by-header-pattern").is_some();
    let pattern = parser.try_read("canary-by-header-pattern", |pattern| Pattern::try_from(pattern.to_owned()));
    let Some(name) = parser.parsed::<String>("canary-by-header") else { return Vec::new() };
    match value.or(pattern.map(|pattern| Matcher::Pattern(pattern, 0))) {
        Some(test) => vec![((name, test), true)],
        None if has_pattern => Vec::new(),
        None => WORDS.map(|(word, to_canary)| ((name.clone(), Matcher::Exact(word.into())), to_canary)).into(),
    }
}

fn by_cookie(parser: &mut Parser) -> Vec<((String, Matcher), bool)> {
    let Some(name) = parser.text("canary-by-cookie") else { return Vec::new() };
    let test = |word| Pattern::try_from(format!("(^|; *)(?i:{})={word}(;|$)", regex::escape(&name))).ok();
    let by_word = |(word, to_canary)| Some((("cookie".into(), Matcher::Pattern(test(word)?, 0)), to_canary));
    WORDS.into_iter().filter_map(by_word).collect()
}
