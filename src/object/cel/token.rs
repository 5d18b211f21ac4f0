//! The CEL lexer.

/// A token and the character offset at which it starts.
#[derive(Clone, Debug, PartialEq)]
pub struct Token {
    pub at: usize,
    pub kind: TokenKind,
}

/// The kind and value of a token.
#[derive(Clone, Debug, PartialEq)]
pub enum TokenKind {
    /// An identifier or keyword.
    Name(String),
    /// The magnitude of an integer literal. The sign is a separate token.
    Int(u64),
    /// An integer literal with the `u` suffix.
    Uint(u64),
    /// A floating-point literal.
    Double(f64),
    /// A string literal.
    Text(String),
    /// A bytes literal.
    Bytes(Vec<u8>),
    /// An operator or punctuation.
    Punct(&'static str),
    /// The end of the input.
    End,
}

/// Operators and punctuation. A symbol precedes any symbol that is a prefix of it.
const PUNCTUATION: &[&str] = &[
    "&&", "||", "==", "!=", "<=", ">=", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":", "+", "*", "/", "%",
    "<", ">",
];

/// Splits an expression into tokens.
///
/// # Errors
/// The character offset and message of the first invalid token.
pub fn tokens(text: &str) -> Result<Vec<Token>, (usize, String)> {
    let mut lexer = Lexer { text: text.chars().collect(), at: 0 };
    let mut found = Vec::new();
    loop {
        lexer.skip();
        let at = lexer.at;
        let kind = lexer.token().map_err(|why| (at, why))?;
        let last = kind == TokenKind::End;
        found.push(Token { at, kind });
        if last {
            return Ok(found);
        }
    }
}

struct Lexer {
    text: Vec<char>,
    at: usize,
}

impl Lexer {
    fn peek(&self, ahead: usize) -> Option<char> {
        self.text.get(self.at + ahead).copied()
    }

    fn take_while(&mut self, fits: impl Fn(char) -> bool) -> String {
        let rest = &self.text[self.at..];
        let taken: String = rest.iter().take_while(|c| fits(**c)).collect();
        self.at += taken.chars().count();
        taken
    }

    /// Skips whitespace and comments.
    fn skip(&mut self) {
        loop {
            self.take_while(char::is_whitespace);
            if self.peek(0) != Some('/') || self.peek(1) != Some('/') {
                return;
            }
            self.take_while(|c| c != '\n');
        }
    }

    fn token(&mut self) -> Result<TokenKind, String> {
        let Some(first) = self.peek(0) else { return Ok(TokenKind::End) };
        if let Some((raw, bytes, length)) = self.quote() {
            self.at += length;
            return self.quoted(raw, bytes);
        }
        if first.is_ascii_digit() || (first == '.' && self.peek(1).is_some_and(|c| c.is_ascii_digit())) {
            return self.number();
        }
        if first.is_ascii_alphabetic() || first == '_' {
            return Ok(TokenKind::Name(self.take_while(|c| c.is_ascii_alphanumeric() || c == '_')));
        }
        let starts_here = |symbol: &&&str| symbol.chars().enumerate().all(|(ahead, c)| self.peek(ahead) == Some(c));
        let symbol =
            PUNCTUATION.iter().find(starts_here).ok_or_else(|| format!("token recognition error at: '{first}'"))?;
        self.at += symbol.len();
        Ok(TokenKind::Punct(symbol))
    }

    /// Detects the start of a quoted literal. Returns whether it is raw, whether it is a bytes literal, and the length
    /// of its prefix.
    fn quote(&self) -> Option<(bool, bool, usize)> {
        let (mut raw, mut bytes, mut length) = (false, false, 0);
        while let Some(c) = self.peek(length) {
            match c {
                'r' | 'R' if !raw => raw = true,
                'b' | 'B' if !bytes => bytes = true,
                '"' | '\'' => return Some((raw, bytes, length)),
                _ => return None,
            }
            length += 1;
        }
        None
    }

    fn quoted(&mut self, raw: bool, bytes: bool) -> Result<TokenKind, String> {
        let quote = self.peek(0).unwrap_or_default();
        let length = if self.peek(1) == Some(quote) && self.peek(2) == Some(quote) { 3 } else { 1 };
        self.at += length;
        let mut found = Vec::new();
        loop {
            if (0..length).all(|ahead| self.peek(ahead) == Some(quote)) {
                self.at += length;
                break;
            }
            match self.peek(0) {
                None => return Err("unterminated string literal".into()),
                Some('\n') if length == 1 => return Err("unterminated string literal at end of line".into()),
                Some('\\') if !raw => self.escape(bytes, &mut found)?,
                Some(c) => {
                    self.at += 1;
                    push(c, &mut found);
                }
            }
        }
        if bytes {
            return Ok(TokenKind::Bytes(found));
        }
        String::from_utf8(found).map(TokenKind::Text).map_err(|_| "string literal is not valid UTF-8".into())
    }

    fn escape(&mut self, bytes: bool, found: &mut Vec<u8>) -> Result<(), String> {
        let c = self.peek(1).ok_or("unterminated string literal")?;
        self.at += 2;
        let simple = match c {
            'a' => '\u{7}',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\u{b}',
            '\\' | '?' | '"' | '\'' | '`' => c,
            'x' | 'X' => return self.code(2, 16, bytes, found),
            'u' => return self.code(4, 16, false, found),
            'U' => return self.code(8, 16, false, found),
            '0'..='3' => {
                self.at -= 1;
                return self.code(3, 8, bytes, found);
            }
            _ => return Err(format!("unable to unescape: \\{c}")),
        };
        push(simple, found);
        Ok(())
    }

    /// Decodes a numeric escape into a code point, or into a single byte if `byte` is set.
    fn code(&mut self, digits: usize, radix: u32, byte: bool, found: &mut Vec<u8>) -> Result<(), String> {
        let text: String = self.text[self.at..].iter().take(digits).collect();
        let bad = || format!("unable to unescape the number {text:?}");
        if text.chars().count() < digits {
            return Err(bad());
        }
        let number = u32::from_str_radix(&text, radix).map_err(|_| bad())?;
        self.at += digits;
        if byte {
            found.push(u8::try_from(number).map_err(|_| bad())?);
        } else {
            push(char::from_u32(number).ok_or_else(bad)?, found);
        }
        Ok(())
    }

    fn number(&mut self) -> Result<TokenKind, String> {
        if self.peek(0) == Some('0') && matches!(self.peek(1), Some('x' | 'X')) {
            self.at += 2;
            let digits = self.take_while(|c| c.is_ascii_hexdigit());
            return self.integer(u64::from_str_radix(&digits, 16).ok());
        }
        let mut text = self.take_while(|c| c.is_ascii_digit());
        let mut is_integer = true;
        if self.peek(0) == Some('.') && self.peek(1).is_some_and(|c| c.is_ascii_digit()) {
            self.at += 1;
            text = format!("{text}.{}", self.take_while(|c| c.is_ascii_digit()));
            is_integer = false;
        }
        if matches!(self.peek(0), Some('e' | 'E')) {
            self.at += 1;
            let symbol = self.take_while(|c| c == '+' || c == '-');
            text = format!("{text}e{symbol}{}", self.take_while(|c| c.is_ascii_digit()));
            is_integer = false;
        }
        if is_integer {
            return self.integer(text.parse().ok());
        }
        text.parse().map(TokenKind::Double).map_err(|_| format!("invalid double literal: {text}"))
    }

    fn integer(&mut self, number: Option<u64>) -> Result<TokenKind, String> {
        let number = number.ok_or("invalid int literal")?;
        if matches!(self.peek(0), Some('u' | 'U')) {
            self.at += 1;
            return Ok(TokenKind::Uint(number));
        }
        Ok(TokenKind::Int(number))
    }
}

fn push(c: char, found: &mut Vec<u8>) {
    found.extend(c.encode_utf8(&mut [0; 4]).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token_kinds(text: &str) -> Vec<TokenKind> {
        let mut words: Vec<_> = tokens(text).unwrap().into_iter().map(|token| token.kind).collect();
        assert_eq!(words.pop(), Some(TokenKind::End));
        words
    }

    #[test]
    fn input_is_split_into_tokens() {
        let name = |text: &str| TokenKind::Name(text.into());
        assert_eq!(
            token_kinds("a.b<=1 // c"),
            [name("a"), TokenKind::Punct("."), name("b"), TokenKind::Punct("<="), TokenKind::Int(1)]
        );
        assert_eq!(
            token_kinds("0x1F 2u 1.5 .5 2e3"),
            [
                TokenKind::Int(31),
                TokenKind::Uint(2),
                TokenKind::Double(1.5),
                TokenKind::Double(0.5),
                TokenKind::Double(2000.0)
            ]
        );
        let text = |text: &str| TokenKind::Text(text.into());
        assert_eq!(
            token_kinds(r#"'a\'b' "\u00e9\x41\101" r'\d' """a"b""""#),
            [text("a'b"), text("\u{e9}AA"), text("\\d"), text("a\"b")]
        );
        assert_eq!(token_kinds(r"b'\xff' rb'\x'"), [TokenKind::Bytes(vec![255]), TokenKind::Bytes(b"\\x".to_vec())]);
    }

    #[test]
    fn invalid_tokens_are_rejected() {
        for text in ["'a", "'a\n'", "'\\q'", "#", "99999999999999999999", "'\\ud800'", "'\\x4'", "1e"] {
            assert!(tokens(text).is_err(), "{text}");
        }
    }
}
