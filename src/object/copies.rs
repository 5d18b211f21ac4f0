//! What users say about the copies of a volume: in annotations of its claim, or without the prefix in parameters of its class.

use std::time::Duration;

use serde_json::Value;

use super::{Selector, cel};

/// The provisioner of folders on nodes' own disks.
pub const LOCAL: &str = "local.skein.dev";
/// The provisioner of folders on an NFS server.
pub const NFS: &str = "nfs.skein.dev";
/// What stands before the [`SETTINGS`] in annotations.
pub const PREFIX: &str = "skein.dev/";
/// What can be said.
pub const SETTINGS: [&str; 4] = ["copies", "copy-every", "copies-on", "when-lost"];

/// What is wished for one volume.
#[derive(Clone, Debug)]
pub struct Wish {
    /// On how many other nodes it is kept.
    pub copies: usize,
    /// How long it is between two rounds.
    pub every: Duration,
    /// Which nodes may have a copy.
    pub on: Selector,
    /// How long after its node is lost a copy takes its place; `None`: when somebody says so.
    pub promote_after: Option<Duration>,
}

impl Default for Wish {
    fn default() -> Self {
        Self { copies: 0, every: Duration::from_secs(30), on: Selector::everything(), promote_after: None }
    }
}

impl Wish {
    /// Reads it. The claim's word stands over that of its class; what validation would refuse counts as not said.
    pub fn of(annotations: &Value, parameters: &Value) -> Self {
        let mut wish = Self::default();
        for name in SETTINGS {
            let said = [&parameters[name], &annotations[format!("{PREFIX}{name}")]];
            for text in said.into_iter().filter_map(Value::as_str) {
                wish.set(name, text).ok();
            }
        }
        wish
    }

    /// Takes one setting.
    ///
    /// # Errors
    /// What its value must be.
    pub fn set(&mut self, name: &str, text: &str) -> Result<(), &'static str> {
        match name {
            "copies" => self.copies = text.parse().ok().filter(|n| *n <= 4).ok_or("must be a number from 0 to 4")?,
            "copy-every" => self.every = span(text).ok_or("must be a duration of 1s or more, such as 30s or 1h")?,
            "copies-on" => self.on = text.parse().map_err(|_| "must be a label selector, such as site=shop-12")?,
            "when-lost" if text == "wait" => self.promote_after = None,
            "when-lost" => {
                let after = text.strip_prefix("promote-after=").and_then(span);
                self.promote_after = Some(after.ok_or("must be wait, or promote-after= and a duration such as 10m")?);
            }
            _ => return Err("is none of copies, copy-every, copies-on, when-lost"),
        }
        Ok(())
    }
}

fn span(text: &str) -> Option<Duration> {
    Some(Duration::from_nanos(cel::time::span(text)?.try_into().ok()?)).filter(|span| span.as_secs() > 0)
}
