//! Connections, requests and responses: what every handler builds on.

pub mod audit;
pub mod body;
pub mod clock;
pub mod dispatch;
pub mod embedded;
pub mod errors;
pub mod flow_control;
pub mod negotiate;
pub mod params;
pub mod present;
pub mod protobuf;
pub mod relays;
pub mod repoll;
pub mod request_info;
pub mod respond;
pub mod routes;
pub mod server;
pub mod socket;
pub mod state;
pub mod status;
pub mod table;
pub mod tls;
