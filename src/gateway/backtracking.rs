//! Path expressions that need a backtracking engine, such as those with look-arounds.
//!
//! Routing only checks their literal prefix. The data path then runs [`Backtracking::groups`] on another thread, and
//! routes again without the match if the path is ruled out.

use std::sync::Arc;

use fancy_regex::{BytesMode, CompileError, Error, Expr, Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::encoding::{canonical, decode, encode_for_backend};

/// Maximum number of backtracking steps for one path. A sound expression needs a few per byte.
const MAX_STEPS: usize = 50_000;
/// Maximum length of an expression, in bytes.
const MAX_EXPRESSION_BYTES: usize = 1 << 10;
/// Maximum compiled size of each part that needs no backtracking, in bytes.
const MAX_PART_BYTES: usize = 32 << 10;
/// Maximum length of a path that is matched, in bytes, as in nginx. Each step may scan all of it.
pub const MAX_BACKTRACKING_PATH_BYTES: usize = 8 << 10;
/// The start of the message about an expression that exceeds its limit. Released agents recognise it by these words.
pub const TOO_MANY_STEPS: &str = "a path expression needs too many steps";

/// An expression that is anchored at the start and ignores case.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Backtracking(Arc<(String, Regex)>);

impl Backtracking {
    /// Returns the capture groups if the normalized `path` matches. This may take long.
    ///
    /// # Errors
    /// Returns a message if the limit on steps is reached.
    pub fn groups(&self, path: &str) -> Result<Option<Vec<String>>, String> {
        let (text, regex) = &*self.0;
        // Trying both forms would let an escaped path slip past a negative look-around.
        let is_escaped = text.contains('%');
        let subject = if is_escaped { canonical(path).as_bytes().to_vec() } else { decode(path) };
        let spell =
            |bytes: &[u8]| if is_escaped { String::from_utf8_lossy(bytes).into() } else { encode_for_backend(bytes) };
        let found = regex.captures(&subject[..]).map_err(|_| {
            format!("{TOO_MANY_STEPS}: {text:?} exceeds {MAX_STEPS} for some requests, which are answered with 503")
        })?;
        Ok(found.map(|all| all.iter().map(|it| it.map(|it| spell(it.as_bytes())).unwrap_or_default()).collect()))
    }
}

impl TryFrom<String> for Backtracking {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let invalid = |why: &dyn std::fmt::Display| format!("invalid expression {text:?}: {why}");
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(invalid(&format_args!("it needs backtracking and exceeds {MAX_EXPRESSION_BYTES} bytes")));
        }
        if !is_bounded(&Expr::parse_tree(&text).map_err(|error| invalid(&error))?.expr, 0) {
            return Err(invalid(&"recursion, and repeated look-arounds within a look-around, are not supported"));
        }
        let regex = RegexBuilder::new(&format!("(?i)^(?:{text})"))
            .bytes_mode(BytesMode::Ascii)
            // Otherwise `%0A` would take a path past a guard on `.*$`.
            .dot_matches_new_line(true)
            .backtrack_limit(MAX_STEPS)
            .delegate_size_limit(MAX_PART_BYTES)
            .delegate_dfa_size_limit(MAX_PART_BYTES)
            .build()
            .map_err(|error| match &error {
                Error::CompileError(cause) if is_too_large(cause) => {
                    invalid(&"it is too large; write + or * in place of a long {MIN,MAX}")
                }
                _ => invalid(&error),
            })?;
        Ok(Self(Arc::new((text, regex))))
    }
}

fn is_too_large(error: &CompileError) -> bool {
    matches!(error, CompileError::InnerError(inner) if inner.size_limit().is_some())
}

/// Returns whether the limit on steps also limits time. The engine does not count the work of a look-around or atomic
/// group that succeeds, so a loop of them within another one multiplies it unnoticed. `depth` counts the alternating
/// look-arounds and loops around `expr`.
fn is_bounded(expr: &Expr, depth: usize) -> bool {
    let depth = match expr {
        Expr::SubroutineCall(_) | Expr::Absent(_) => return false,
        Expr::LookAround(..) | Expr::AtomicGroup(_) if depth != 1 => depth + 1,
        Expr::Repeat { hi: 2.., .. } if depth == 1 => 2,
        _ => depth,
    };
    depth < 3 && expr.children_iter().all(|child| is_bounded(child, depth))
}

impl From<Backtracking> for String {
    fn from(pattern: Backtracking) -> Self {
        pattern.0.0.clone()
    }
}

impl PartialEq for Backtracking {
    fn eq(&self, other: &Self) -> bool {
        self.0.0 == other.0.0
    }
}

impl Eq for Backtracking {}
