//! The editor's fields, and the files that they make together with the stored variables.

use std::collections::BTreeMap;

use hyper::StatusCode;

use skein_compose::load::variables;
use skein_compose::remembered::Remembered;
use skein_git_policy::job::{File, Mode, Problem, Revision, Tree};

use crate::backend::Failure;
use crate::pages::context::Fields;

/// Maximum size of a Compose file.
pub const MAX_FILE_BYTES: usize = 256 << 10;
/// Maximum size of the variables that are typed at once.
pub const MAX_VARIABLES_BYTES: usize = 64 << 10;
/// Maximum size of the form, in which a byte can take three.
pub const MAX_FORM_BYTES: usize = 1 << 20;

const COMPOSE_FILE: &str = "compose.yaml";
const ENV_FILE: &str = variables::FILE;

/// Returns the name of the field for one of a project's Compose files.
pub fn file_field(index: usize, name: &str) -> String {
    if index == 0 { "file".into() } else { format!("file:{name}") }
}

/// The app that the user wants to deploy.
pub struct Input<'a> {
    fields: &'a Fields,
    stored: &'a BTreeMap<String, String>,
    /// The files and the folder that it changes, if it comes from `up`.
    recorded: Option<&'a Remembered>,
}

impl<'a> Input<'a> {
    /// Reads the form.
    ///
    /// # Errors
    /// 413 if a field is too large.
    pub fn new(
        fields: &'a Fields,
        stored: &'a BTreeMap<String, String>,
        recorded: Option<&'a Remembered>,
    ) -> Result<Self, Failure> {
        let input = Self { fields, stored, recorded };
        let files = input.file_fields().into_iter().map(|(_, field)| (field, "Compose file", MAX_FILE_BYTES));
        for (name, label, max) in files.chain([("variables".into(), "Variables", MAX_VARIABLES_BYTES)]) {
            if fields.verbatim(&name).len() > max {
                return Err(Failure::new(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    format!("{label}: larger than {} KiB.", max >> 10),
                ));
            }
        }
        Ok(input)
    }

    /// Returns the edit of a project that has a folder.
    pub fn revision(&self) -> Option<Revision> {
        let mut remembered = self.recorded?.clone();
        let folder = self.recorded?.folder.as_ref()?;
        for ((name, text), (_, field)) in remembered.files.iter_mut().zip(self.file_fields()) {
            if self.fields.has(&field) && folder.owns(name) {
                *text = with_line_ends(self.fields.verbatim(&field), text);
            }
        }
        for name in self.stored.keys().filter(|name| self.is_removed(name)) {
            remembered.remove_variable(name);
        }
        Some(Revision { remembered, variables: self.fields.verbatim("variables").into() })
    }

    /// Returns the files. The typed variables come last, so they replace stored ones.
    pub fn tree(&self) -> Tree {
        let file = |text: String| File { mode: Mode::Plain, bytes: text.into_bytes() };
        let mut tree = Tree::new();
        tree.insert(COMPOSE_FILE.into(), file(self.fields.verbatim("file").into()));
        tree.insert(ENV_FILE.into(), file(self.kept_lines() + self.fields.verbatim("variables")));
        tree
    }

    /// Returns the field and the line in it that a problem concerns.
    pub fn place(&self, problem: &Problem) -> Option<(String, usize)> {
        let line = problem.line?;
        let place = match self.file_fields().into_iter().find(|it| it.0 == problem.file) {
            Some((_, field)) => (field, line),
            None if problem.file != ENV_FILE => return None,
            None if self.recorded.is_some() => ("variables".into(), line),
            None => ("variables".into(), line.saturating_sub(self.kept_lines().lines().count())),
        };
        (place.1 > 0).then_some(place)
    }

    /// Lists the stored values that the form does not contain anyway, as it may the name of an image.
    pub fn hidden(&self) -> Vec<String> {
        let fields = Vec::from_iter(self.file_fields().into_iter().map(|it| it.1).chain(["variables".into()]));
        let is_typed = |value: &str| fields.iter().any(|it| self.fields.verbatim(it).contains(value));
        self.stored.values().filter(|it| !is_typed(it)).cloned().collect()
    }

    /// Lists the names of the Compose files, each with its field.
    fn file_fields(&self) -> Vec<(&'a str, String)> {
        let Some(recorded) = self.recorded else { return vec![(COMPOSE_FILE, file_field(0, COMPOSE_FILE))] };
        recorded.files.iter().enumerate().map(|(index, it)| (it.0.as_str(), file_field(index, &it.0))).collect()
    }

    fn is_removed(&self, variable: &str) -> bool {
        !self.fields.get(&format!("remove:{variable}")).is_empty()
    }

    /// Returns one line of an env file for each stored variable that stays.
    fn kept_lines(&self) -> String {
        let mut kept = self.stored.clone();
        kept.retain(|name, _| !self.is_removed(name));
        variables::print(&kept)
    }
}

/// Gives a `typed` text the line ends of the `stored` one, which a browser does not keep.
fn with_line_ends(typed: &str, stored: &str) -> String {
    let plain = |text: &str| text.replace("\r\n", "\n").replace('\r', "\n");
    match plain(typed) {
        typed if typed == plain(stored) => stored.to_owned(),
        typed if stored.contains("\r\n") => typed.replace('\n', "\r\n"),
        typed => typed,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use skein_compose::load::{Options, load};

    use super::*;

    const AWKWARD: &str = " a\\\"b' $HOME ${X} $$ #c\r\n\\n\\0101 é\\";

    fn stored(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|&(name, value)| (name.into(), value.into())).collect()
    }

    #[test]
    fn stored_values_stay_exactly_unless_replaced_or_removed() {
        let stored = stored(&[("A", AWKWARD), ("B", "old"), ("C", "gone")]);
        let fields = Fields::parse("file=services: {a: {image: a}}&variables=B%3Dnew&remove:C=on");
        let input = Input::new(&fields, &stored, None).unwrap();
        let files =
            BTreeMap::from_iter(input.tree().into_iter().map(|(path, it)| (Path::new("/app").join(path), it.bytes)));
        let project = load(&Options { working_dir: "/app".into(), ..Options::default() }, &files).unwrap();
        let values = ["A", "B", "C"].map(|name| project.environment.get(name).map(String::as_str));
        assert_eq!(values, [Some(AWKWARD), Some("new"), None]);
        let place = |line| input.place(&Problem { file: ENV_FILE.into(), line: Some(line), message: String::new() });
        assert_eq!([place(2), place(3)], [None, Some(("variables".to_owned(), 1))]);
    }

    #[test]
    fn a_file_keeps_its_line_ends() {
        assert_eq!(with_line_ends("a\nb\n", "a\r\nb\n"), "a\r\nb\n");
        assert_eq!(with_line_ends("a\nc\n", "a\r\nb\r\n"), "a\r\nc\r\n");
        assert_eq!(with_line_ends("a\r\nc\n", "a\nb\n"), "a\nc\n");
    }
}
