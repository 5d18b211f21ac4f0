//! Member roles and their numbers in records and join tokens.

/// The role of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Trusted with the whole cluster, and eligible to vote and lead.
    #[default]
    Voter,
    /// Like a voter, but runs no pods.
    Witness,
    /// Runs the pods assigned to it, and is trusted with nothing else.
    Worker,
}

impl Role {
    pub(super) fn number(self) -> u8 {
        self as u8
    }

    /// Decodes a role. An unknown role gets the fewest rights.
    pub(super) fn of(number: u8) -> Self {
        [Self::Voter, Self::Witness].into_iter().find(|role| role.number() == number).unwrap_or(Self::Worker)
    }
}
