//! Attribution of a change: who requested it and when. It is for display only and never affects a merge.

use minicbor::{Decode, Encode};

use skein_base::time::Wall;

use crate::store::change::Author;

/// The requester and time of a change. All fields are `None` for changes written by older builds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attribution {
    /// The time on the writing node's clock, in whole seconds.
    pub at: Option<Wall>,
    /// The role of the requester.
    pub author: Option<Author>,
    /// The API user.
    pub user: Option<String>,
    /// The name of the original node, if another node re-signed the record while restoring a backup.
    pub node: Option<String>,
}

/// The wire form of [`Attribution`]: extra fields in a change's body, which older builds ignore.
#[derive(Clone, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub(super) struct AttributionBody {
    /// Seconds since the Unix epoch.
    #[n(10)]
    pub at: Option<i64>,
    #[n(11)]
    pub author: Option<u8>,
    #[n(12)]
    pub user: Option<String>,
    #[n(13)]
    pub node: Option<String>,
}

impl Attribution {
    pub(super) fn body(&self) -> AttributionBody {
        let number = |author| match author {
            Author::Client => 1,
            Author::Leader => 2,
            Author::Kubelet => 3,
            Author::Caretaker => 4,
        };
        AttributionBody {
            at: self.at.map(|at| at.0.div_euclid(1_000_000)),
            author: self.author.map(number),
            user: self.user.clone(),
            node: self.node.clone(),
        }
    }

    pub(super) fn of_body(body: AttributionBody) -> Self {
        let author = |number| match number {
            1 => Some(Author::Client),
            2 => Some(Author::Leader),
            3 => Some(Author::Kubelet),
            4 => Some(Author::Caretaker),
            _ => None,
        };
        Self {
            at: body.at.map(Wall::from_secs),
            author: body.author.and_then(author),
            user: body.user,
            node: body.node,
        }
    }
}
