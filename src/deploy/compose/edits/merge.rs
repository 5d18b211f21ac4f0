//! The three-way comparison of a file: as it was last sent, as it is here, and as it is in the claim.

use super::baseline::Version;
use super::database::is_authored;

/// A file that has changed on the caller's machine.
pub struct Change {
    /// Its path in the claim.
    pub name: String,
    pub sent: Option<Version>,
    pub local: Version,
    /// Its digest in the claim.
    pub remote: Option<String>,
    pub is_too_large: bool,
    /// Whether it is a database's or not text, and lies where a service may write.
    pub may_be_data: bool,
    /// Whether it is known to be a database's, and lies there.
    pub is_database: bool,
    /// Whether `--overwrite` names it.
    pub is_forced: bool,
}

/// The decision on a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Send,
    /// The claim has these contents already.
    Present,
    TooLarge,
    /// It is sent only with `--overwrite`, for this reason.
    Held(&'static str),
    /// It may be a stale part of a database, so nothing suggests sending it.
    Withheld,
}

/// Decides on the changes of one claim. `is_live` says that the app has changed any file that was sent.
///
/// The files of a database fit only each other, so one that is held keeps all others back. Text files beside it may be
/// its locks and manifests.
pub fn decide(changes: &[Change], is_live: bool) -> Vec<Verdict> {
    let is_held = |it: &Change| !matches!(judge(it, is_live), Verdict::Send | Verdict::Present);
    let has_stale_data = changes.iter().any(|it| it.may_be_data && is_held(it));
    let decide = |change: &Change| match judge(change, is_live) {
        Verdict::Present => Verdict::Present,
        verdict if change.is_forced => verdict,
        _ if has_stale_data && !is_authored(&change.name) => Verdict::Withheld,
        Verdict::Send if has_stale_data => Verdict::Held("data in its directory has changed too"),
        verdict => verdict,
    };
    changes.iter().map(decide).collect()
}

fn judge(change: &Change, is_live: bool) -> Verdict {
    let Change { sent, local, remote, .. } = change;
    if remote.as_ref() == Some(&local.digest) {
        Verdict::Present
    } else if change.is_too_large {
        Verdict::TooLarge
    } else if change.is_forced {
        Verdict::Send
    } else if remote.as_ref() != sent.as_ref().map(|it| &it.digest) {
        Verdict::Held(if remote.is_some() { "the app has changed it too" } else { "the app has deleted it" })
    } else if sent.as_ref().is_some_and(|sent| local.changed < sent.changed) {
        Verdict::Held("a newer version has been sent from elsewhere")
    } else if change.may_be_data && (is_live || remote.is_some()) {
        Verdict::Held("it is not text, and may be a stale part of the app's data")
    } else {
        Verdict::Send
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an edit of a text file to "mine".
    fn edit(sent: Option<&str>, remote: Option<&str>) -> Change {
        let version = |digest: &str| Version { digest: digest.into(), ..Version::default() };
        let (name, sent, local, remote) = (String::new(), sent.map(version), version("mine"), remote.map(Into::into));
        Change {
            name,
            sent,
            local,
            remote,
            is_too_large: false,
            may_be_data: false,
            is_database: false,
            is_forced: false,
        }
    }

    #[test]
    fn only_overwrite_replaces_what_the_app_has_changed() {
        for (sent, remote) in [(Some("old"), Some("app")), (Some("old"), None), (None, Some("app"))] {
            assert!(matches!(judge(&edit(sent, remote), true), Verdict::Held(_)), "{sent:?} {remote:?}");
            assert_eq!(judge(&Change { is_forced: true, ..edit(sent, remote) }, true), Verdict::Send);
        }
        let untouched = [edit(None, None), edit(Some("old"), Some("old")), edit(None, Some("mine"))];
        assert_eq!(decide(&untouched, true), [Verdict::Send, Verdict::Send, Verdict::Present]);
    }

    #[test]
    fn a_stale_database_file_holds_back_its_whole_directory() {
        let settings = Change { name: "app.conf".into(), ..edit(None, None) };
        let changes = [Change { may_be_data: true, ..edit(Some("old"), Some("old")) }, edit(None, None), settings];
        assert!(matches!(decide(&changes, false)[..], [Verdict::Withheld, Verdict::Withheld, Verdict::Held(_)]));
    }
}
