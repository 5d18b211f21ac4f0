//! Election tests: exhaustive model checking, a simulator with fault injection, and scenarios.

mod check;
mod large;
mod letting_go;
mod links;
mod recover;
mod sim;
mod stories;
mod wire;
mod world;
