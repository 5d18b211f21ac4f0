//! The actions on an app.

use super::{App, Plan, lifecycle};
use crate::Scope;

/// An action that the command line and the UI offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stops all services, and keeps their data.
    Stop,
    /// Undoes [`Self::Stop`].
    Start,
}

impl Action {
    /// Reads an action from the parameters of a request, of which `action` names it. An absent one is empty.
    pub fn parse<'a>(parameter: &dyn Fn(&str) -> &'a str) -> Option<Self> {
        Some(match parameter("action") {
            "stop" => Self::Stop,
            "start" => Self::Start,
            _ => return None,
        })
    }

    /// Plans the action within the user's rights.
    pub fn plan(&self, scope: &Scope<'_>, app: &App) -> Plan {
        match self {
            Self::Stop => lifecycle::stop(scope, app),
            Self::Start => lifecycle::start(scope, app),
        }
    }
}
