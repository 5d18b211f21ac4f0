//! Go's regular expressions (RE2 syntax), translated to the dialect of the `regex` crate.
//!
//! The dialects look alike but differ. In Go, `\w`, `\d`, `\s` and `\b` are ASCII, a brace that starts no repetition is
//! a literal, `[`, `&&` and `--` mean nothing inside a class, and `\Q..\E` quotes text. The translation writes every
//! literal as an escape, so that none of the crate's own syntax can be reached.

use std::fmt::Write as _;

use regex::{Regex, RegexBuilder};

/// Go's limit on a repetition count, and on the product of nested counts.
const MAX_REPEAT: u32 = 1_000;
/// Maximum nesting depth of groups. The compiler recurses, so this is lower than Go's 1,000.
const MAX_NESTING: usize = 100;
/// Maximum size of a compiled expression, in bytes. It fits a few thousand repetitions of any ASCII class or of `.`.
const MAX_COMPILED_BYTES: usize = 8 << 20;
/// Maximum size of the states that one expression caches while it matches, in bytes.
const MAX_CACHE_BYTES: usize = 256 << 10;
/// Maximum length of a translated expression, in bytes. Parsing takes a few hundred times as much memory.
const MAX_TRANSLATED_BYTES: usize = 256 << 10;

const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

/// Compiles an expression in Go's syntax.
///
/// # Errors
/// Go's message, such as ``error parsing regexp: missing closing ): `(a` ``.
pub fn compile(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(&translate(text)?)
        .size_limit(MAX_COMPILED_BYTES)
        .dfa_size_limit(MAX_CACHE_BYTES)
        .nest_limit(u32::try_from(4 * MAX_NESTING).unwrap_or(u32::MAX))
        .build()
        .map_err(|_| error("expression too large", text))
}

/// Checks the syntax of an expression, in time linear in its length.
///
/// # Errors
/// As [`compile`], except that the compiled size is not known.
pub fn check(text: &str) -> Result<(), String> {
    translate(text).map(drop)
}

fn translate(text: &str) -> Result<String, String> {
    let mut translator =
        Translator { whole: text, rest: text, out: String::new(), groups: Vec::new(), atom: None, repeats: 1 };
    let mut last_repeat = None;
    while !translator.rest.is_empty() {
        last_repeat = translator.step(last_repeat)?;
        if translator.out.len() > MAX_TRANSLATED_BYTES {
            return Err(error("expression too large", text));
        }
    }
    if translator.groups.is_empty() { Ok(translator.out) } else { Err(error("missing closing )", text)) }
}

fn error(what: &str, text: &str) -> String {
    format!("error parsing regexp: {what}: `{text}`")
}

/// The operand of a following repetition.
#[derive(Clone, Copy)]
struct Atom {
    /// Its offset in the output.
    start: usize,
    /// The largest product of nested repetition counts in it.
    repeats: u32,
}

struct Translator<'a> {
    whole: &'a str,
    rest: &'a str,
    out: String,
    /// The open groups, each with the `repeats` of the text before it.
    groups: Vec<Atom>,
    atom: Option<Atom>,
    /// The largest product of nested repetition counts in the current group.
    repeats: u32,
}

impl<'a> Translator<'a> {
    fn take(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).inspect(|rest| self.rest = rest).is_some()
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    /// Returns the text read since `rest` was `from`.
    fn since(&self, from: &'a str) -> &'a str {
        &from[..from.len() - self.rest.len()]
    }

    fn push_atom(&mut self, text: &str) {
        self.atom = Some(Atom { start: self.out.len(), repeats: 1 });
        self.out.push_str(text);
    }

    /// Translates one token. Returns where it began if it is a repetition, which no other may follow.
    fn step(&mut self, last_repeat: Option<&'a str>) -> Result<Option<&'a str>, String> {
        let from = self.rest;
        if let Some((min, max)) = self.repetition() {
            self.repeat(min, max, from, last_repeat)?;
            return Ok(Some(from));
        }
        match self.next() {
            Some('(') => self.open(from)?,
            Some(')') => self.close()?,
            Some('|') => {
                self.out.push('|');
                self.atom = None;
            }
            Some('[') => self.class(from)?,
            Some('\\') => self.escape(from)?,
            Some('^' | '$' | '.') => self.push_atom(self.since(from)),
            Some(other) => self.push_atom(&literal(other.into())),
            None => {}
        }
        Ok(None)
    }

    /// Reads the bounds of a repetition operator, if one is next.
    fn repetition(&mut self) -> Option<(u32, Option<u32>)> {
        for (operator, bounds) in [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))] {
            if self.take(operator) {
                return Some(bounds);
            }
        }
        let inner = self.rest.strip_prefix('{')?;
        let (bounds, rest) = inner.split_at(inner.find(|c: char| !c.is_ascii_digit() && c != ',')?);
        let rest = rest.strip_prefix('}')?;
        let bounds = match bounds.split_once(',') {
            None => (count(bounds)?, Some(count(bounds)?)),
            Some((min, "")) => (count(min)?, None),
            Some((min, max)) => (count(min)?, Some(count(max)?)),
        };
        self.rest = rest;
        Some(bounds)
    }

    fn repeat(&mut self, min: u32, max: Option<u32>, from: &'a str, last: Option<&'a str>) -> Result<(), String> {
        if min > MAX_REPEAT || max.is_some_and(|max| max > MAX_REPEAT || max < min) {
            return Err(error("invalid repeat count", self.since(from)));
        }
        let lazy = if self.take("?") { "?" } else { "" };
        if let Some(last) = last {
            return Err(error("invalid nested repetition operator", self.since(last)));
        }
        let atom = self.atom.ok_or_else(|| error("missing argument to repetition operator", self.since(from)))?;
        let repeats = if max == Some(0) { 1 } else { atom.repeats * max.unwrap_or(min).max(1) };
        if repeats > MAX_REPEAT {
            return Err(error("invalid repeat count", self.since(from)));
        }
        self.out.insert_str(atom.start, "(?:");
        let _ = write!(self.out, "){{{min},{}}}{lazy}", max.map(|max| max.to_string()).unwrap_or_default());
        self.atom = Some(Atom { repeats, ..atom });
        self.repeats = self.repeats.max(repeats);
        Ok(())
    }

    fn open(&mut self, from: &'a str) -> Result<(), String> {
        let start = self.out.len();
        if self.take("?P<") || self.take("?<") {
            let (name, rest) = self.rest.split_once('>').ok_or_else(|| error("invalid named capture", from))?;
            self.rest = rest;
            if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
                return Err(error("invalid named capture", self.since(from)));
            }
            self.out.push('(');
        } else if !self.take("?") {
            self.out.push('(');
        } else if !self.flags(from)? {
            return Ok(());
        }
        if self.groups.len() == MAX_NESTING {
            return Err(error("expression nests too deeply", self.whole));
        }
        self.groups.push(Atom { start, repeats: std::mem::replace(&mut self.repeats, 1) });
        self.atom = None;
        Ok(())
    }

    /// Translates the flags after `(?`. Returns whether they open a group.
    fn flags(&mut self, from: &'a str) -> Result<bool, String> {
        let (mut on, mut off) = (String::new(), None::<String>);
        let opens = loop {
            match self.next() {
                Some(flag @ ('i' | 'm' | 's' | 'U')) => {
                    on.retain(|other| other != flag);
                    let flags = off.as_mut().unwrap_or(&mut on);
                    flags.retain(|other| other != flag);
                    flags.push(flag);
                }
                Some('-') if off.is_none() => off = Some(String::new()),
                Some(end @ (':' | ')')) if off.as_ref().is_none_or(|off| !off.is_empty()) => break end == ':',
                _ => return Err(error("invalid or unsupported Perl syntax", self.since(from))),
            }
        };
        let flags = off.map_or_else(|| on.clone(), |off| format!("{on}-{off}"));
        if opens || !flags.is_empty() {
            let _ = write!(self.out, "(?{flags}{}", if opens { ':' } else { ')' });
        }
        Ok(opens)
    }

    fn close(&mut self) -> Result<(), String> {
        let outer = self.groups.pop().ok_or_else(|| error("unexpected )", self.whole))?;
        self.out.push(')');
        self.atom = Some(Atom { start: outer.start, repeats: self.repeats });
        self.repeats = self.repeats.max(outer.repeats);
        Ok(())
    }

    /// Translates what follows a backslash outside a class.
    fn escape(&mut self, from: &'a str) -> Result<(), String> {
        for (name, assertion) in [("A", r"\A"), ("z", r"\z"), ("b", r"(?-u:\b)"), ("B", r"(?-u:\B)")] {
            if self.take(name) {
                self.push_atom(assertion);
                return Ok(());
            }
        }
        if self.take("Q") {
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            quoted.chars().for_each(|c| self.push_atom(&literal(c.into())));
            return Ok(());
        }
        let atom = match self.named_class(from)? {
            Some(class) => class,
            None => literal(self.escaped(from)?),
        };
        self.push_atom(&atom);
        Ok(())
    }

    /// Reads a Perl or Unicode class, if one follows the backslash.
    fn named_class(&mut self, from: &'a str) -> Result<Option<String>, String> {
        let Some(letter) = self.rest.chars().next().filter(|c| "dDsSwWpP".contains(*c)) else { return Ok(None) };
        self.next();
        let (mut negated, members) = (letter.is_ascii_uppercase(), letter.to_ascii_lowercase());
        let members = match members {
            'd' => "0-9".to_owned(),
            's' => r"\t\n\f\r\x20".to_owned(),
            'w' => "0-9A-Za-z_".to_owned(),
            _ => {
                let name = self.unicode_name().ok_or_else(|| error("invalid character class range", from))?;
                negated ^= name.starts_with('^');
                unicode_class(name.strip_prefix('^').unwrap_or(name))
                    .ok_or_else(|| error("invalid character class range", self.since(from)))?
            }
        };
        Ok(Some(format!("[{}{members}]", if negated { "^" } else { "" })))
    }

    fn unicode_name(&mut self) -> Option<&'a str> {
        let from = self.rest;
        if self.next()? != '{' {
            return Some(self.since(from));
        }
        let (name, rest) = self.rest.split_once('}')?;
        self.rest = rest;
        Some(name)
    }

    /// Reads the code point of an escape, after its backslash.
    fn escaped(&mut self, from: &'a str) -> Result<u32, String> {
        let is_octal = |rest: &str| rest.starts_with(|c: char| c.is_digit(8));
        let first = self.next().ok_or_else(|| error("trailing backslash at end of expression", ""))?;
        let code = match first {
            // A single digit other than 0 would be a backreference.
            '0'..='7' if first == '0' || is_octal(self.rest) => {
                let more = self.rest.bytes().take(2).take_while(|b| (b'0'..=b'7').contains(b)).count();
                self.rest = &self.rest[more..];
                u32::from_str_radix(&self.since(from)[1..], 8).ok()
            }
            'x' => self.hexadecimal(),
            'a' => Some(7),
            'f' => Some(12),
            'n' => Some(10),
            'r' => Some(13),
            't' => Some(9),
            'v' => Some(11),
            other => (other.is_ascii() && !other.is_ascii_alphanumeric()).then_some(other.into()),
        };
        code.ok_or_else(|| error("invalid escape sequence", self.since(from)))
    }

    fn hexadecimal(&mut self) -> Option<u32> {
        if !self.take("{") {
            let (high, low) = (self.next()?, self.next()?);
            return Some(high.to_digit(16)? * 16 + low.to_digit(16)?);
        }
        let mut code = None;
        loop {
            let next = self.next()?;
            if next == '}' {
                return code;
            }
            code = Some(Some(code.unwrap_or(0) * 16 + next.to_digit(16)?).filter(|code| *code <= char::MAX.into())?);
        }
    }

    /// Translates a bracketed class, after its `[`.
    fn class(&mut self, from: &'a str) -> Result<(), String> {
        let mut class = String::from(if self.take("^") { "[^" } else { "[" });
        // A `]` in first place is a literal.
        loop {
            class.push_str(&self.class_item(from)?);
            if self.take("]") {
                break;
            }
        }
        class.push(']');
        self.push_atom(&class);
        Ok(())
    }

    fn class_item(&mut self, class: &'a str) -> Result<String, String> {
        let from = self.rest;
        // The longest name has six letters. A bounded search keeps a class of many `[:` linear.
        let end = from.strip_prefix("[:").and_then(|name| name.as_bytes().windows(2).take(64).position(|w| w == b":]"));
        if let Some(end) = end {
            let name = &from[2..2 + end];
            self.rest = &from[end + 4..];
            let is_known = POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name));
            let text = self.since(from);
            return if is_known { Ok(text.to_owned()) } else { Err(error("invalid character class range", text)) };
        }
        if self.take("\\") {
            if let Some(named) = self.named_class(from)? {
                return Ok(named);
            }
            self.rest = from;
        }
        let low = self.class_char(class)?;
        if self.rest == "-" || self.rest.starts_with("-]") || !self.take("-") {
            return Ok(literal(low));
        }
        let high = self.class_char(class)?;
        if high < low { Err(error("invalid character class range", self.since(from))) } else { Ok(range(low, high)) }
    }

    fn class_char(&mut self, class: &'a str) -> Result<u32, String> {
        let from = self.rest;
        match self.next() {
            None => Err(error("missing closing ]", class)),
            Some('\\') => self.escaped(from),
            Some(other) => Ok(other.into()),
        }
    }
}

/// Parses a repetition count, which has no leading zero.
fn count(digits: &str) -> Option<u32> {
    let is_number = !digits.is_empty() && !digits.contains(',') && (digits == "0" || !digits.starts_with('0'));
    is_number.then(|| digits.parse().unwrap_or(u32::MAX))
}

/// A class without members, which stands for the surrogates that no string contains.
const NOTHING: &str = r"[^\x00-\x{10FFFF}]";

fn literal(code: u32) -> String {
    match char::from_u32(code) {
        Some(c) if c.is_ascii_alphanumeric() => c.into(),
        Some(_) => format!(r"\x{{{code:X}}}"),
        None => NOTHING.into(),
    }
}

fn range(low: u32, high: u32) -> String {
    let low = if char::from_u32(low).is_some() { low } else { 0xE000 };
    let high = if char::from_u32(high).is_some() { high } else { 0xD7FF };
    if low <= high { format!("{}-{}", literal(low), literal(high)) } else { NOTHING.into() }
}

/// Returns the members of a Unicode class. Go knows general categories and scripts, but no other properties.
fn unicode_class(name: &str) -> Option<String> {
    if name == "Cs" {
        return Some(NOTHING.into());
    }
    if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'_') {
        return None;
    }
    let mut forms = ["gc", "sc"].into_iter().map(|property| format!(r"\p{{{property}={name}}}"));
    forms.find(|form| regex_syntax::parse(form).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_match_as_in_go() {
        for (pattern, matching, other) in [
            (r"^[\w-.]+$", "a-b.c", "a,b"),
            (r"^\w+$", "e", "é"),
            (r"^\d$", "1", "١"),
            (r"^\s$", " ", "\u{a0}"),
            (r"\bé", "aé", " é"),
            (r"^{{.*}}$", "{{x}}", "{x}"),
            (r"^\${[a-z]+}$", "${a}", "$a"),
            (r"^a{,2}b{01}$", "a{,2}b{01}", "aab"),
            (r"^[^\s]{0,1000}$", "é", "a b"),
            (r"^\Qa.b\E+$", "a.bb", "axb"),
            (r"^[a&&b[~~]+$", "a&[~", "c"),
            (r"^[]a-]+$", "]-a", "b"),
            (r"^[+--]$", ",", "."),
            (r"^[[:alpha:][:^ascii:]]$", "é", "1"),
            (r"^\101\x41\x{41}\_\<$", "AAA_<", "AAA_"),
            (r"^\p{Greek}\PL\p{^N}$", "α1a", "a1a"),
            (r"(?i)^a(?-i:b)(?P<1>c)(?<1>d)$", "AbCD", "ABCD"),
            (r"^[\x{D800}-\x{E000}]$", "\u{e000}", "a"),
            (r"^*a #$", "a #", "a"),
        ] {
            let regex = compile(pattern).unwrap();
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn what_go_refuses_is_refused_in_its_words() {
        for (pattern, expected) in [
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("x[a", "missing closing ]: `[a`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("*", "missing argument to repetition operator: `*`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("a{2,1}", "invalid repeat count: `{2,1}`"),
            ("(a{100}){11}", "invalid repeat count: `{11}`"),
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
            ("(?<!a)b", "invalid named capture: `(?<!a)b`"),
            (r"(a)\1", r"invalid escape sequence: `\1`"),
            (r"\u0041", r"invalid escape sequence: `\u`"),
            (r"[a-\d]", r"invalid escape sequence: `\d`"),
            ("[z-a]", "invalid character class range: `z-a`"),
            ("[[:foo:]]", "invalid character class range: `[:foo:]`"),
            (r"\p{Emoji}", r"invalid character class range: `\p{Emoji}`"),
            ("a\\", "trailing backslash at end of expression: ``"),
        ] {
            assert_eq!(compile(pattern).unwrap_err(), format!("error parsing regexp: {expected}"));
        }
    }

    #[test]
    fn nesting_and_size_are_limited() {
        assert!(compile(&format!("{}a{}", "(".repeat(MAX_NESTING), ")*".repeat(MAX_NESTING))).is_ok());
        assert!(compile(&"(".repeat(1 << 20)).unwrap_err().contains("nests too deeply"));
        assert!(compile(&".{1000}".repeat(1_000)).unwrap_err().contains("too large"));
    }
}
