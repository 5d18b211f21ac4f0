//! Reads YAML documents, with aliases and merge keys resolved.

use std::collections::BTreeMap;

use base64::Engine;
use granit_parser::{Event, Parser, ScalarStyle, StrInput};

use skein_object::go_base64::STANDARD;

use super::{encoding, repair, scalar};
use crate::diagnostic::{Error, Position};
use crate::load::node::{Data, Entries, Node, Tag, quoted};
use crate::load::session::{Session, check_depth};

/// The length of a key. Every value below it repeats it in its path.
const MAX_KEY_BYTES: usize = 1024;
/// The cost of parsing a file again after a repair, in multiples of its size. It bounds the time of all repairs.
const REPAIR_COST: usize = 4;

/// Returns the documents of the file at `file` that are not empty. Each is a mapping.
pub fn parse(session: &mut Session<'_>, file: &Position, bytes: &[u8]) -> Result<Vec<Node>, Error> {
    let bytes = encoding::without_mark(bytes);
    let text = std::str::from_utf8(&bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|&byte| byte == b'\n').count();
        Error::new(line_of(file, line), "the text is not UTF-8")
    })?;
    let mut text = text.to_owned();
    while repair::first_error(&mut text) {
        session.spend(file, 0, text.len() * REPAIR_COST)?;
    }
    let mut options = granit_parser::Options::default();
    options.block_scalar_eof_without_line_feed = true;
    let parser = Parser::new_from_str_with_options(&text, options);
    Reader { session, file, parser, anchors: BTreeMap::new() }.documents()
}

struct Reader<'a, 'b> {
    session: &'a mut Session<'b>,
    file: &'a Position,
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Node>,
}

impl<'a> Reader<'a, '_> {
    fn documents(&mut self) -> Result<Vec<Node>, Error> {
        let mut documents = Vec::new();
        loop {
            let (event, at) = self.next()?;
            if matches!(event, Event::StreamEnd { .. }) {
                return Ok(documents);
            }
            match self.node(&event, at, 0)? {
                None | Some(Node { data: Data::Null, .. }) => {}
                Some(node @ Node { data: Data::Map(_), .. }) => documents.push(node),
                Some(node) => return Err(node.error("a Compose file must be a mapping, such as `services:`".into())),
            }
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, Position), Error> {
        match self.parser.next() {
            Some(Ok((event, span))) => Ok((event, line_of(self.file, span.start.line()))),
            Some(Err(error)) => {
                Err(Error::new(line_of(self.file, error.marker().line()), format!("invalid YAML: {}", error.info())))
            }
            None => Err(Error::new(self.file.clone(), "invalid YAML: the file ends too early")),
        }
    }

    fn child(&mut self, depth: usize) -> Result<Option<Node>, Error> {
        let (event, at) = self.next()?;
        self.node(&event, at, depth + 1)
    }

    /// Reads the value that `event` starts, if it starts one.
    fn node(&mut self, event: &Event<'_>, at: Position, depth: usize) -> Result<Option<Node>, Error> {
        check_depth(&at, depth, "values")?;
        let (tag, keeps_type) = meaning_of(event.tag());
        let data = match event {
            Event::Alias { anchor_id, .. } => return self.alias(*anchor_id, &at, depth).map(Some),
            Event::Scalar { value, .. } if event.tag().is_some_and(|tag| tag.suffix() == "binary") => {
                let bytes = STANDARD.decode(value.replace(char::is_whitespace, ""));
                let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
                Data::Text(text.ok_or_else(|| Error::new(at.clone(), "the `!!binary` value is not text in base64"))?)
            }
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if keeps_type => scalar::resolve(value),
            Event::Scalar { value, .. } => Data::Text(value.to_string()),
            Event::SequenceStart { .. } => self.sequence(depth)?,
            Event::MappingStart { .. } => self.mapping(depth)?,
            _ => return Ok(None),
        };
        self.session.spend(&at, 1, 0)?;
        let node = Node { tag, ..Node::new(at, if tag == Tag::Reset { Data::Null } else { data }) };
        if let Some(id) = event.anchor_id().filter(|&id| id > 0) {
            self.anchors.insert(id, self.session.copy(&node.at, &node, depth)?);
        }
        Ok(Some(node))
    }

    fn alias(&mut self, id: usize, at: &Position, depth: usize) -> Result<Node, Error> {
        match self.anchors.get(&id) {
            Some(node) => self.session.copy(at, node, depth),
            None => Err(Error::new(at.clone(), "an alias refers to the value that contains it")),
        }
    }

    fn sequence(&mut self, depth: usize) -> Result<Data, Error> {
        let mut items = Vec::new();
        while let Some(item) = self.child(depth)? {
            if item.tag != Tag::Reset {
                items.push(item);
            }
        }
        Ok(Data::List(items))
    }

    fn mapping(&mut self, depth: usize) -> Result<Data, Error> {
        let mut entries = Entries::new();
        while let Some(key) = self.child(depth)? {
            let Some(name) = key.as_str().filter(|name| name.len() <= MAX_KEY_BYTES) else {
                let found = key.describe();
                return Err(key.error(format!("a key must be a string of up to {MAX_KEY_BYTES} bytes, but is {found}")));
            };
            let Some(value) = self.child(depth)? else { break };
            if let Some(first) = entries.insert(name.to_owned(), Node { at: key.at.clone(), ..value }) {
                return Err(key.error(format!(
                    "the key {} is already defined on line {}",
                    quoted(name),
                    first.at.line
                )));
            }
        }
        if let Some(merged) = entries.remove("<<") {
            inherit(&mut entries, merged)?;
        }
        Ok(Data::Map(entries))
    }
}

/// Adds the entries that are still missing from the value of a merge key.
fn inherit(entries: &mut Entries, merged: Node) -> Result<(), Error> {
    let at = merged.at.clone();
    for source in if let Data::List(items) = merged.data { items } else { vec![merged] } {
        let Data::Map(inherited) = source.data else {
            return Err(Error::new(at, "`<<` must be a mapping or a list of mappings"));
        };
        for (key, value) in inherited {
            entries.entry(key).or_insert(value);
        }
    }
    Ok(())
}

/// Returns the effect of a tag on merging, and whether an unquoted scalar with it may be other than a string.
fn meaning_of(tag: Option<&granit_parser::Tag>) -> (Tag, bool) {
    match tag.map(|tag| (tag.core_suffix(), tag.suffix())) {
        None => (Tag::Merge, true),
        Some((Some(core), _)) => (Tag::Merge, core != "str"),
        Some((None, "reset")) => (Tag::Reset, true),
        Some((None, "override")) => (Tag::Override, false),
        Some(_) => (Tag::Merge, false),
    }
}

fn line_of(file: &Position, line: usize) -> Position {
    Position { file: file.file.clone(), line: u32::try_from(line).unwrap_or(u32::MAX) }
}
