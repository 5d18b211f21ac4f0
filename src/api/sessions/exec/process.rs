//! The parts of a session that are the same on every transport: its process, terminal sizes and its outcome.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_io::{Containers, Frame, Session, SessionChannel, SessionEnd, Streams};

/// The process that a session runs or attaches to.
pub struct Process {
    pub containers: Arc<dyn Containers>,
    pub node: String,
    pub session: Session,
    pub streams: Streams,
}

impl Process {
    /// Opens the session on the node. A failure is the session's outcome.
    pub async fn start(&self) -> Result<SessionChannel, SessionEnd> {
        self.containers.start_session(&self.node, self.session.clone()).await.map_err(SessionEnd::Failed)
    }

    /// Returns the outcome of a session that closed without one.
    pub fn interrupted(&self) -> SessionEnd {
        SessionEnd::Failed(format!("the connection to node {} was lost", self.node))
    }
}

/// Parses a terminal size.
pub fn resize(json: &[u8]) -> Option<Frame> {
    let size: Value = serde_json::from_slice(json).ok()?;
    // A client whose terminal has no size sends zero, which is not a usable size. Go reads field names in any case.
    let side = |name: &str| {
        let (_, side) = size.as_object()?.iter().find(|(field, _)| field.eq_ignore_ascii_case(name))?;
        u16::try_from(side.as_u64()?).ok().filter(|side| *side > 0)
    };
    Some(Frame::Resize(side("Width")?, side("Height")?))
}

/// Returns the content of the error channel: a Status from version 4 on, and before that only a failure's message.
pub fn final_message(protocol: &str, ended: &SessionEnd) -> Option<String> {
    let status = status_of(ended);
    if protocol.starts_with("v4.") || protocol.starts_with("v5.") {
        Some(status.to_string())
    } else {
        status["message"].as_str().map(str::to_owned)
    }
}

/// Formats a process's exit as the kubelet's `remotecommand` status.
fn status_of(ended: &SessionEnd) -> Value {
    match ended {
        SessionEnd::Exit(0) => json!({"metadata": {}, "status": "Success"}),
        SessionEnd::Exit(code) => json!({
            "metadata": {}, "status": "Failure",
            "message": format!("command terminated with non-zero exit code: exit status {code}"),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        SessionEnd::Failed(why) => json!({
            "metadata": {}, "status": "Failure",
            "message": format!("Internal error occurred: error executing command in container: {why}"),
            "reason": "InternalError",
            "details": {"causes": [{"message": why}]},
            "code": 500,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_uses_remotecommand_format() {
        assert_eq!(status_of(&SessionEnd::Exit(0))["status"], "Success");
        let failure = status_of(&SessionEnd::Exit(3));
        assert_eq!(
            (&failure["reason"], &failure["details"]["causes"][0]["message"]),
            (&json!("NonZeroExitCode"), &json!("3"))
        );
    }
}
