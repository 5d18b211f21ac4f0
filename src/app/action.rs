//! The actions on an app.

use super::{App, Copies, Plan, lifecycle, protect, relocate, update};
use crate::Scope;

/// An action that the command line and the UI offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Gives it replicas and a floating address.
    Protect {
        /// The changes that the caller makes besides the plan.
        copies: Copies,
        /// Whether to include the volumes of [members](crate::members) that probably replicate themselves.
        members: bool,
    },
    /// Stops all services, and keeps their data.
    Stop,
    /// Undoes [`Self::Stop`].
    Start,
    /// Asks for a check of the Compose services that follow no image, which only reports.
    CheckUpdates,
    /// Gives the services the images that the last check has found.
    Update,
    /// Moves the services and volumes to one node, and loses no write.
    Move {
        /// The node.
        to: String,
    },
    /// Ends a move that is under way.
    CancelMove,
    /// Promotes replicas of the volumes that their nodes cannot serve.
    Failover {
        /// The only node to leave.
        node: Option<String>,
        /// Whether to include the volumes that their services cannot follow.
        force: bool,
    },
    /// Writes nothing, and is refused if the services could not follow the promotion of one volume.
    CheckPromotion {
        /// The claim's name.
        claim: String,
        /// The node of the replica, unless it is the best one.
        to: Option<String>,
    },
}

impl Action {
    /// Reads an action from the parameters of a request, of which `action` names it. An absent one is empty.
    pub fn parse<'a>(parameter: &dyn Fn(&str) -> &'a str) -> Option<Self> {
        let optional = |name: &str| Some(parameter(name).to_owned()).filter(|it| !it.is_empty());
        Some(match parameter("action") {
            "protect" => Self::Protect {
                copies: optional("copies").map_or(Ok(Copies::default()), |it| serde_json::from_str(&it)).ok()?,
                members: parameter("members") == "true",
            },
            "stop" => Self::Stop,
            "start" => Self::Start,
            "check-updates" => Self::CheckUpdates,
            "update" => Self::Update,
            "move" => Self::Move { to: parameter("to").into() },
            "cancel-move" => Self::CancelMove,
            "failover" => Self::Failover { node: optional("node"), force: parameter("force") == "true" },
            "check-promotion" => Self::CheckPromotion { claim: parameter("claim").into(), to: optional("to") },
            _ => return None,
        })
    }

    /// Plans the action within the user's rights.
    pub fn plan(&self, scope: &Scope<'_>, app: &App) -> Plan {
        match self {
            Self::Protect { copies, members } => protect::plan(scope, app, copies, *members),
            Self::Stop => lifecycle::stop(scope, app),
            Self::Start => lifecycle::start(scope, app),
            Self::CheckUpdates => update::check(scope, app),
            Self::Update => update::plan(scope, app),
            Self::Move { to } => relocate::move_to(scope, app, to),
            Self::CancelMove => relocate::cancel_move(scope, app),
            Self::Failover { node, force } => relocate::fail_over(scope, app, node.as_deref(), *force),
            Self::CheckPromotion { claim, to } => relocate::check_promotion(scope, app, claim, to.as_deref()),
        }
    }
}
