//! Small components that all pages use: badges, links, times, panels and action forms.

use maud::{Markup, Render, html};
use serde_json::Value;

use skein_base::time::Wall;
use skein_object::text;
use skein_object::{Key, kinds};

use super::context::{Context, object_url};

/// Maximum number of characters shown of a message or a value.
const MAX_TEXT_CHARS: usize = 600;

/// The health of something, worst first. Each has a shape as well as a colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    /// It does not work.
    Bad,
    /// It works in part, or waits.
    Warn,
    /// It works.
    Ok,
    /// It has finished, or is switched off.
    Idle,
}

impl Tone {
    /// Returns the CSS class.
    pub fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Ok => "ok",
            Self::Idle => "idle",
        }
    }

    /// Returns whether a user should have a look.
    pub fn needs_attention(self) -> bool {
        self <= Self::Warn
    }
}

/// A state in a word or two, rendered as a badge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Badge {
    /// The health.
    pub tone: Tone,
    /// The words.
    pub text: String,
}

impl Badge {
    /// Creates a badge.
    pub fn new(tone: Tone, text: impl Into<String>) -> Self {
        Self { tone, text: text.into() }
    }
}

impl Render for Badge {
    fn render(&self) -> Markup {
        html! { span class={ "badge " (self.tone.class()) } { (shorten(&self.text)) } }
    }
}

/// Cuts off a text that is too long for a page.
pub fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_TEXT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Renders a message that is not too long for a page, with the text between its backticks as code.
pub fn prose(text: &str) -> Markup {
    whole_prose(&shorten(text))
}

/// Like [`prose`], for a message whose length has another bound.
pub fn whole_prose(mut text: &str) -> Markup {
    let mut spans = Vec::new();
    while let Some((before, rest)) = text.split_once('`') {
        // A message that was cut may lack the second backtick.
        let (code, after) = rest.split_once('`').unwrap_or((rest, ""));
        spans.push((before, code));
        text = after;
    }
    html! { @for (before, command) in spans { (before) code { (command) } } (text) }
}

/// Renders the placeholder of an absent value.
pub fn none() -> Markup {
    html! { span.muted { "–" } }
}

/// Renders a time. The script turns it into an age, so the HTML of an idle page does not change.
pub fn ago(time: Option<Wall>) -> Markup {
    time.map_or_else(none, |time| html! { time datetime=(time.whole_seconds()) data-ago {} })
}

/// Renders a timestamp in RFC 3339 as [`ago`] does.
pub fn ago_text(time: &str) -> Markup {
    ago(text::time(&time.into()))
}

/// Renders an object's name as a link to its page.
pub fn link(key: &Key) -> Markup {
    html! { a href=(object_url(key)) { (key.name) } }
}

/// Renders the name of an object that another refers to, as a link if the user may follow it.
pub fn reference(context: &Context<'_>, key: &Key) -> Markup {
    if context.can_read(key) {
        link(key)
    } else {
        html! { (key.name) }
    }
}

/// Renders a node's name as [`reference()`] does.
pub fn node_reference(context: &Context<'_>, name: Option<&str>) -> Markup {
    let name = name.filter(|name| !name.is_empty());
    name.map_or_else(none, |name| reference(context, &Key::cluster(&kinds::NODE, name)))
}

/// Renders the first cell of a row: an object's name above its namespace and, if asked, its kind.
pub fn name_cell(key: &Key, with_kind: bool) -> Markup {
    let details = [if with_kind { key.kind.kind } else { "" }, key.namespace.as_str()];
    let details: Vec<_> = details.into_iter().filter(|detail| !detail.is_empty()).collect();
    html! { (link(key)) @if !details.is_empty() { small { (details.join(" · ")) } } }
}

/// Renders a page's heading with a line below it.
pub fn heading(title: &str, subtitle: impl Render) -> Markup {
    html! { div.heading { div { h1 tabindex="-1" { (title) } p.muted { (subtitle) } } } }
}

/// Renders a titled section.
pub fn section(title: &str, body: impl Render) -> Markup {
    html! { section data-key=(title) { h2 { (title) } (body) } }
}

/// Renders the notice of an empty list, with advice and perhaps a command.
pub fn empty(title: &str, advice: &str, command: Option<&str>) -> Markup {
    html! {
        div.panel.empty {
            p { strong { (title) } }
            p.muted { (prose(advice)) }
            @if let Some(command) = command { (shell_command(command)) }
        }
    }
}

/// Renders a message with a coloured edge.
pub fn notice(tone: Tone, body: impl Render) -> Markup {
    html! { div class={ "panel notice " (tone.class()) } { (body) } }
}

/// Renders a shell command with a button that copies it.
pub fn shell_command(command: &str) -> Markup {
    html! {
        div.command { code { (command) } button type="button" data-copy=(command) aria-label="Copy command" { "Copy" } }
    }
}

/// Renders named values. Those that are empty are left out.
pub fn facts(facts: &[(&str, Markup)]) -> Markup {
    html! {
        dl.panel.facts {
            @for (name, value) in facts.iter().filter(|(_, value)| !value.0.is_empty()) {
                div { dt { (name) } dd { (value) } }
            }
        }
    }
}

/// Renders a string or a number, and nothing for any other value.
pub fn scalar(value: &Value) -> Markup {
    match value {
        Value::String(text) => html! { (shorten(text)) },
        Value::Number(number) => html! { (number) },
        _ => html! {},
    }
}

/// Renders a form that posts an action on an object, after the question `confirm` if there is one.
pub fn action(name: &str, key: &Key, confirm: Option<&str>, controls: impl Render) -> Markup {
    html! {
        form.action method="post" action={ "/act/" (name) } data-key=(name) data-confirm=[confirm] {
            input type="hidden" name="object" value={ (key.kind) "/" (key.name) };
            input type="hidden" name="ns" value=(key.namespace);
            (controls)
        }
    }
}

/// Renders a form that posts an action with hidden `fields`. The server asks the question, if there is one.
pub fn form(name: &str, fields: &[(&str, &str)], controls: impl Render) -> Markup {
    html! {
        form.action method="post" action={ "/act/" (name) } data-key=(name) {
            @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
            (controls)
        }
    }
}
