//! Printers for FlowSchemas and PriorityLevelConfigurations.

use serde_json::Value;

use skein_base::time::Wall;

use super::format::{NONE, count, items, or};
use super::printer::{AGE, NAME, Printer, age, name, text};

pub(super) const FLOW_SCHEMAS: Printer = Printer {
    columns: &[
        NAME,
        text("PriorityLevel", "The priority level of the matching requests."),
        text("MatchingPrecedence", "Of the schemas that match a request, the one with the lowest value applies."),
        text("DistinguisherMethod", "How the matching requests are divided into flows."),
        AGE,
        text("MissingPL", "Whether the priority level does not exist."),
    ],
    cells: flow_schema,
};

pub(super) const PRIORITY_LEVELS: Printer = Printer {
    columns: &[
        NAME,
        text("Type", "Whether requests of this level are limited."),
        text("NominalConcurrencyShares", "The level's share of the server's concurrency."),
        text("Queues", "The number of queues."),
        text("HandSize", "The number of queues that one flow may use."),
        text("QueueLengthLimit", "The maximum number of requests in one queue."),
        AGE,
    ],
    cells: priority_level,
};

fn flow_schema(object: &Value, now: Wall) -> Vec<Value> {
    let spec = &object["spec"];
    let dangling = items(&object["status"]["conditions"]).iter().find(|c| c["type"] == "Dangling");
    vec![
        name(object),
        or(&spec["priorityLevelConfiguration"]["name"], "").into(),
        count(&spec["matchingPrecedence"]).into(),
        or(&spec["distinguisherMethod"]["type"], NONE).into(),
        age(object, now),
        dangling.map_or("?", |c| or(&c["status"], "?")).into(),
    ]
}

fn priority_level(object: &Value, now: Wall) -> Vec<Value> {
    let limited = &object["spec"]["limited"];
    let queuing = &limited["limitResponse"]["queuing"];
    let numbers =
        [&limited["nominalConcurrencyShares"], &queuing["queues"], &queuing["handSize"], &queuing["queueLengthLimit"]];
    let mut cells = vec![name(object), or(&object["spec"]["type"], "").into()];
    cells.extend(numbers.map(|number| if number.is_null() { NONE.into() } else { number.clone() }));
    cells.push(age(object, now));
    cells
}
