//! WebSocket support: what all subprotocols share ([`protocol`]), and logs and watches ([`response`]).

mod protocol;
mod response;

pub use protocol::{
    Encoding, close, header_list, is_requested, offered_protocols, offered_tokens, receive, session_permit,
    strip_tokens, upgrade,
};
pub use response::StreamSocket;
