//! What a printer is made of: columns, and the cells that all kinds have.

use serde_json::Value;

use skein_base::time::Wall;

use super::format;

/// One column of a table.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    /// What stands above it.
    pub name: &'static str,
    /// `string`, `integer`, `boolean` or `date`.
    pub kind: &'static str,
    /// `name` for the column that identifies the row.
    pub format: &'static str,
    /// What it shows, for people.
    pub description: &'static str,
    /// 0 is always shown, 1 only by `-o wide`.
    pub priority: u8,
}

/// How a kind is printed.
pub struct Printer {
    /// What is shown.
    pub columns: &'static [Column],
    /// Makes the row of an object, a cell a column.
    pub cells: fn(&Value, Wall) -> Vec<Value>,
}

/// A column of texts.
pub const fn text(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "string", format: "", description, priority: 0 }
}

/// A column of whole numbers.
pub const fn integer(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "integer", format: "", description, priority: 0 }
}

/// A column of truth values.
pub const fn boolean(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "boolean", format: "", description, priority: 0 }
}

/// A column that only `-o wide` shows.
pub const fn wide(column: Column) -> Column {
    Column { priority: 1, ..column }
}

/// The column that names an object.
pub const NAME: Column =
    Column { name: "Name", kind: "string", format: "name", description: NAME_DESCRIPTION, priority: 0 };

/// What the column that names an object is.
pub const NAME_DESCRIPTION: &str = "Name must be unique within a namespace. Is required when creating resources, although some resources \
                  may allow a client to request the generation of an appropriate name automatically. Name is primarily \
                  intended for creation idempotence and configuration definition. Cannot be updated.";

/// The column that says how old an object is.
pub const AGE: Column = text(
    "Age",
    "CreationTimestamp is a timestamp representing the server time when this object was created. It is not guaranteed \
     to be set in happens-before order across separate operations. Clients may not set this value. It is represented \
     in RFC3339 form and is in UTC.",
);

/// Returns the cell that names an object.
pub fn name(object: &Value) -> Value {
    object["metadata"]["name"].clone()
}

/// Returns the cell that says how old an object is.
pub fn age(object: &Value, now: Wall) -> Value {
    format::since(&object["metadata"]["creationTimestamp"], now).into()
}
