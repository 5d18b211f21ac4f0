//! The content of a notification in each format.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_object::text::{count, printable};

use crate::finding::{Finding, ObjectRef, Severity};
use crate::words::Glossary;

use super::webhook::Format;

/// Maximum bytes of a message's text. Discord refuses more than 2,000 characters, and ntfy makes a file of more than
/// 4,096 bytes.
const MAX_TEXT_BYTES: usize = 1_800;
/// Discord's limit, which a long node name could still exceed.
const MAX_DISCORD_CHARS: usize = 2_000;
/// Maximum bytes of the lines about one problem.
const MAX_ENTRY_BYTES: usize = 600;

/// The problems that have lasted and those that have ended since the last message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The problems that have lasted.
    pub firing: Vec<Finding>,
    /// The announced problems that have ended.
    pub resolved: Vec<Announced>,
    /// The verdicts on commits.
    pub verdicts: Vec<Verdict>,
}

/// The verdict on a commit for one app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether nobody needs to act.
    pub is_good: bool,
    /// The verdict in words.
    pub summary: String,
    /// The verdict for programs.
    pub document: Value,
}

/// The record of a problem that was announced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    /// The finding's cause.
    pub cause: String,
    /// The finding's object.
    pub object: ObjectRef,
    /// The start of the finding's summary.
    pub summary: String,
}

/// The headers and body of a POST.
#[derive(Debug, PartialEq, Eq)]
pub struct Payload {
    /// The headers. They hold no text from objects.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: String,
}

impl Message {
    /// Renders the message as `node` sends it. Only the text for people is in the words of `glossary`.
    pub fn payload(&self, format: Format, node: &str, glossary: &Glossary) -> Payload {
        let spoken = self.reworded(glossary);
        let (title, is_firing) = (self.title(), !self.firing.is_empty() || self.bad_verdicts() > 0);
        let document = match format {
            Format::Ntfy => {
                let (priority, tag) = if is_firing { ("high", "warning") } else { ("default", "white_check_mark") };
                let headers = [
                    ("Content-Type", "text/plain; charset=utf-8"),
                    ("Title", &title),
                    ("Priority", priority),
                    ("Tags", tag),
                ];
                return Payload {
                    headers: headers.map(|(name, value)| (name, value.to_owned())).into(),
                    body: spoken.text(node, printable),
                };
            }
            Format::Slack => json!({"text": format!("{title}\n{}", spoken.text(node, for_slack)), "mrkdwn": false}),
            Format::Discord => {
                let content = format!("{title}\n{}", spoken.text(node, for_discord));
                let content: String = content.chars().take(MAX_DISCORD_CHARS).collect();
                json!({"content": content, "allowed_mentions": {"parse": []}})
            }
            Format::Json => {
                let text = spoken.text(node, printable);
                json!({
                    "status": if is_firing { "firing" } else { "resolved" }, "title": title, "text": text,
                    "message": text, "sender": node, "firing": self.firing, "resolved": self.resolved,
                    "verdicts": Vec::from_iter(self.verdicts.iter().map(|it| &it.document)),
                })
            }
        };
        Payload { headers: vec![("Content-Type", "application/json".into())], body: document.to_string() }
    }

    fn reworded(&self, glossary: &Glossary) -> Self {
        let resolved = |it: &Announced| {
            let finding = glossary.finding(&Finding::info(&it.cause, it.object.clone(), it.summary.as_str()));
            Announced { summary: finding.summary, ..it.clone() }
        };
        Self {
            firing: self.firing.iter().map(|finding| glossary.finding(finding)).collect(),
            resolved: self.resolved.iter().map(resolved).collect(),
            verdicts: self.verdicts.clone(),
        }
    }

    fn bad_verdicts(&self) -> usize {
        self.verdicts.iter().filter(|it| !it.is_good).count()
    }

    fn title(&self) -> String {
        match (self.firing.len(), self.resolved.len()) {
            (0, 0) if self.bad_verdicts() > 0 => format!("Skein: {} not synced", count(self.bad_verdicts(), "app")),
            (0, 0) => format!("Skein: {} synced", count(self.verdicts.len(), "app")),
            (1, 0) if self.firing[0].severity == Severity::Info => "Skein: test".into(),
            (firing, 0) => format!("Skein: {}", count(firing, "problem")),
            (0, resolved) => format!("Skein: {} resolved", count(resolved, "problem")),
            (firing, resolved) => format!("Skein: {}, {resolved} resolved", count(firing, "problem")),
        }
    }

    fn text(&self, node: &str, escape: fn(&str) -> String) -> String {
        let firing = self.firing.iter().map(|finding| {
            let command = finding.command.as_ref().map(|command| format!("\nTry: {}", escape(command)));
            let summary = cut(escape(&finding.summary));
            // A command that is cut could do something else.
            summary + &command.filter(|command| command.len() <= MAX_ENTRY_BYTES).unwrap_or_default()
        });
        let entries = firing.chain(self.resolved.iter().map(|it| cut(format!("Resolved: {}", escape(&it.summary)))));
        let entries = entries.chain(self.verdicts.iter().map(|it| cut(escape(&it.summary))));
        let command = if self.verdicts.is_empty() { "why" } else { "sync status" };
        let (mut text, mut left) = (String::new(), self.firing.len() + self.resolved.len() + self.verdicts.len());
        for entry in entries {
            if text.len() + entry.len() > MAX_TEXT_BYTES {
                text.push_str(&format!("And {left} more: run agent {command}\n"));
                break;
            }
            text.push_str(&entry);
            text.push('\n');
            left -= 1;
        }
        format!("{text}(sent by {node})")
    }
}

fn cut(mut line: String) -> String {
    line.truncate(line.floor_char_boundary(MAX_ENTRY_BYTES));
    line
}

/// Escapes Slack's links and mentions, and breaks the bare mentions that Mattermost and Discord act on.
fn for_slack(text: &str) -> String {
    printable(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

/// Breaks the Markdown links that hide their target.
fn for_discord(text: &str) -> String {
    printable(text).replace("](", "]\u{200b}(")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn firing(summary: &str, count: usize) -> Message {
        Message {
            firing: vec![Finding::problem("A", ObjectRef::cluster(), summary).command("ls"); count],
            ..Message::default()
        }
    }

    #[test]
    fn text_from_objects_mentions_nobody_and_sets_no_header() {
        let message = firing("<!channel> @all\r\nTitle: x", 1);
        let slack: Value =
            serde_json::from_str(&message.payload(Format::Slack, "n1", &Glossary::default()).body).unwrap();
        assert_eq!(
            slack["text"],
            "Skein: 1 problem\n&lt;!channel&gt; @\u{200b}all\\r\\nTitle: x\nTry: ls\n(sent by n1)"
        );
        let ntfy = message.payload(Format::Ntfy, "n1", &Glossary::default());
        assert_eq!(ntfy.headers[1], ("Title", "Skein: 1 problem".to_owned()));
        assert_eq!(ntfy.body, "<!channel> @all\\r\\nTitle: x\nTry: ls\n(sent by n1)");
    }

    #[test]
    fn gotify_and_discord_find_their_fields() {
        let body = |format| {
            serde_json::from_str::<Value>(&firing("@all", 1).payload(format, "n1", &Glossary::default()).body).unwrap()
        };
        assert_eq!(body(Format::Json)["message"], "@all\nTry: ls\n(sent by n1)");
        let content = "Skein: 1 problem\n@all\nTry: ls\n(sent by n1)";
        assert_eq!(body(Format::Discord), json!({"content": content, "allowed_mentions": {"parse": []}}));
    }

    #[test]
    fn verdicts_go_out_in_every_format() {
        let verdict = Verdict { is_good: false, summary: "It failed.".into(), document: json!({"app": "a"}) };
        let message = Message { verdicts: vec![verdict], ..Message::default() };
        for format in [Format::Ntfy, Format::Slack, Format::Discord, Format::Json] {
            assert!(message.payload(format, "n1", &Glossary::default()).body.contains("It failed."), "{format:?}");
        }
        let json: Value =
            serde_json::from_str(&message.payload(Format::Json, "n1", &Glossary::default()).body).unwrap();
        assert_eq!((&json["status"], &json["verdicts"]), (&json!("firing"), &json!([{"app": "a"}])));
    }

    #[test]
    fn only_the_text_for_people_is_in_the_words_of_compose() {
        let mut glossary = Glossary::default();
        glossary.add_project("shop", "shop");
        let key = skein_object::Key::new(&skein_object::kinds::DEPLOYMENT, "shop", "web");
        let finding = Finding::problem("A", &key, "Deployment shop/web has no pod.");
        let message = Message { firing: vec![finding], ..Message::default() };
        let json: Value = serde_json::from_str(&message.payload(Format::Json, "n1", &glossary).body).unwrap();
        assert_eq!(json["message"], "Service web of shop has no container.\n(sent by n1)");
        assert_eq!(json["firing"][0]["summary"], "Deployment shop/web has no pod.");
    }

    #[test]
    fn a_long_message_counts_what_it_leaves_out() {
        let message = firing(&"é".repeat(1_000), 50);
        let body = message.payload(Format::Ntfy, "n1", &Glossary::default()).body;
        assert!(body.len() < 2_000 && body.contains("And 48 more"), "{body}");
        let json: Value =
            serde_json::from_str(&message.payload(Format::Json, "n1", &Glossary::default()).body).unwrap();
        assert_eq!((json["status"].as_str(), json["firing"].as_array().map(Vec::len)), (Some("firing"), Some(50)));
    }
}
