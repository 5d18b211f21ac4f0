//! Splits a command that is one string into words. No shell is involved, so an operator ends the command.

/// A command in words.
#[derive(Default)]
pub struct Words {
    /// The words.
    pub words: Vec<String>,
    /// The unquoted operator at which the rest was dropped.
    pub cut_at: Option<char>,
}

/// Splits a command. Fails if a quote is left open or a parenthesis is not quoted.
pub fn split(text: &str) -> Option<Words> {
    let mut out = Words::default();
    let mut word: Option<String> = None;
    // The character that ends the current quotation.
    let mut closer = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let mut literal = Some(c);
        match (closer, c) {
            (_, '\\') if closer != Some('\'') => literal = Some(escaped(chars.next()?)),
            (Some('"'), '"') | (Some('\''), '\'') => (closer, literal) = (None, None),
            (Some(end), _) => closer = closer.filter(|_| c != end),
            (None, '"' | '\'') => (closer, literal) = (Some(c), None),
            (None, '`') => closer = Some(c),
            (None, '(') if word.as_ref().is_some_and(|word| word.ends_with('$')) => closer = Some(')'),
            (None, '(' | ')') => return None,
            (None, ' ' | '\t' | '\r' | '\n') => {
                out.words.extend(word.take());
                continue;
            }
            (None, ';' | '&' | '|' | '<' | '>') => {
                // In `2>`, the number is part of the operator.
                word = word.filter(|word| c != '>' || !word.starts_with(|c: char| c.is_ascii_digit()));
                out.cut_at = Some(c);
                break;
            }
            (None, _) => {}
        }
        word.get_or_insert_default().extend(literal);
    }
    out.words.extend(word);
    closer.is_none().then_some(out)
}

fn escaped(c: char) -> char {
    match c {
        'n' => '\n',
        't' => '\t',
        _ => c,
    }
}
