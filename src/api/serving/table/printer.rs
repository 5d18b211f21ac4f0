//! Building blocks of printers: columns, and the cells common to all kinds.

use serde_json::Value;

use skein_base::time::Wall;

use super::format;

/// One column of a table.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    /// The column header.
    pub name: &'static str,
    /// `string`, `integer`, `boolean` or `date`.
    pub kind: &'static str,
    /// `name` for the column that identifies the row.
    pub format: &'static str,
    /// The human-readable description.
    pub description: &'static str,
    /// 0 is always shown, 1 only by `-o wide`.
    pub priority: u8,
}

/// The table definition of a kind.
pub struct Printer {
    /// The column definitions.
    pub columns: &'static [Column],
    /// Builds the row of an object, one cell per column.
    pub cells: fn(&Value, Wall) -> Vec<Value>,
}

/// Creates a string column.
pub const fn text(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "string", format: "", description, priority: 0 }
}

/// Creates an integer column.
pub const fn integer(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "integer", format: "", description, priority: 0 }
}

/// Creates a boolean column.
pub const fn boolean(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "boolean", format: "", description, priority: 0 }
}

/// Marks a column as shown only by `-o wide`.
pub const fn wide(column: Column) -> Column {
    Column { priority: 1, ..column }
}

/// The name column.
pub const NAME: Column =
    Column { name: "Name", kind: "string", format: "name", description: NAME_DESCRIPTION, priority: 0 };

/// Description of the name column.
pub const NAME_DESCRIPTION: &str = "Name must be unique within a namespace. Is required when creating resources, although some resources \
                  may allow a client to request the generation of an appropriate name automatically. Name is primarily \
                  intended for creation idempotence and configuration definition. Cannot be updated.";

/// The age column.
pub const AGE: Column = text(
    "Age",
    "CreationTimestamp is a timestamp representing the server time when this object was created. It is not guaranteed \
     to be set in happens-before order across separate operations. Clients may not set this value. It is represented \
     in RFC3339 form and is in UTC.",
);

/// Returns the name cell of an object.
pub fn name(object: &Value) -> Value {
    object["metadata"]["name"].clone()
}

/// Returns the age cell of an object.
pub fn age(object: &Value, now: Wall) -> Value {
    format::since(&object["metadata"]["creationTimestamp"], now).into()
}
