//! Reads and writes the text of a file of variables, such as `.env`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::options::Options;
use super::session::{Session, Variables};
use super::syntax::dotenv::{self, Syntax};
use crate::diagnostic::{Error, Position, Warning};

/// The file that the errors and warnings of this module name.
pub const FILE: &str = ".env";

/// Returns the variables that `text` sets, and its warnings. Its values may refer to the `known` ones.
///
/// # Errors
/// Fails at the first line that is invalid.
pub fn parse(text: &str, known: &Variables) -> Result<(Variables, Vec<Warning>), Error> {
    let options = Options { working_dir: PathBuf::from("/"), ..Options::default() };
    let path = Path::new("/").join(FILE);
    let files = BTreeMap::from([(path.clone(), text.as_bytes().to_vec())]);
    let mut session = Session::new(&options, &files);
    let mut all = known.clone();
    let own = dotenv::read(&mut session, &Position::default(), &path, Syntax::Quoted, &[], &mut all)?;
    Ok((own, session.warnings))
}

/// Returns a file that sets exactly these variables.
pub fn print(variables: &Variables) -> String {
    variables.iter().map(|(name, value)| entry(name, value) + "\n").collect()
}

/// Returns `text` with some variables set, or removed for `None`. All else stays as it is written.
///
/// # Errors
/// Fails if `text` is invalid.
pub fn change(text: &str, changes: &BTreeMap<String, Option<String>>) -> Result<String, Error> {
    let body = text.trim_start_matches('\u{feff}');
    let mut out = text[..text.len() - body.len()].to_owned();
    let body = if body.contains('\n') { body.to_owned() } else { body.replace('\r', "\n") };
    let newline = if body.contains("\r\n") { "\r\n" } else { "\n" };
    let entries = dotenv::spans(&body, Position { file: FILE.into(), line: 1 })?;
    let mut copied = 0;
    for (name, span) in &entries {
        let Some(change) = changes.get(*name) else { continue };
        out += &body[copied..span.start];
        copied = span.end;
        match change {
            Some(value) => {
                out += if body[span.clone()].starts_with("export ") { "export " } else { "" };
                out += &entry(name, value);
            }
            None if body[copied..].starts_with(newline) => copied += newline.len(),
            None => {}
        }
    }
    out += &body[copied..];
    for (name, value) in changes.iter().filter(|(name, _)| entries.iter().all(|it| it.0 != name.as_str())) {
        let Some(value) = value else { continue };
        if !out.is_empty() && !out.ends_with('\n') {
            out += newline;
        }
        out += &entry(name, value);
        out += newline;
    }
    Ok(out)
}

fn entry(name: &str, value: &str) -> String {
    if !value.is_empty() && value.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:@,+=".contains(c)) {
        return format!("{name}={value}");
    }
    let escapes = [('\\', "\\\\"), ('"', "\\\""), ('$', "\\$"), ('\n', "\\n"), ('\r', "\\r")];
    format!("{name}=\"{}\"", escapes.iter().fold(value.to_owned(), |text, (from, to)| text.replace(*from, to)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(text: &str, changes: &[(&str, Option<&str>)]) -> String {
        let changes = changes.iter().map(|(name, value)| ((*name).to_owned(), value.map(str::to_owned)));
        change(text, &changes.collect()).unwrap()
    }

    #[test]
    fn printed_values_are_read_back_exactly() {
        let awkward = " a\\\"b' $HOME ${X} $$ #c\r\n\\n\\0101 é\\";
        let all = Variables::from([("A", awkward), ("B", ""), ("C", "a=b")].map(|(a, b)| (a.into(), b.into())));
        assert_eq!(parse(&print(&all), &Variables::new()).unwrap().0, all);
    }

    #[test]
    fn a_change_leaves_comments_other_lines_and_line_ends_alone() {
        let text = "\u{feff}# top\r\nexport A=1 # why\r\nB='x\r\nA=2 #'\r\nC=gone\r\nD=\"a #b\" # too\r\nA=3\r\nE=$A";
        assert_eq!(
            changed(text, &[("A", Some("new")), ("C", None), ("D", Some("")), ("F", Some("a b")), ("G", None)]),
            "\u{feff}# top\r\nexport A=new # why\r\nB='x\r\nA=2 #'\r\nD=\"\" # too\r\nA=new\r\nE=$A\r\nF=\"a b\"\r\n"
        );
        assert_eq!(changed("", &[("A", Some("1"))]), "A=1\n");
    }
}
