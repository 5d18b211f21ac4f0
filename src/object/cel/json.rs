//! Conversion of CEL values to JSON, for the results of mutations.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Number, Value};

use crate::raw::MAX_DEPTH;

use super::budget::{Budget, EvalError};
use super::functions::display;
use super::value::{List, Map, Val};

impl Val<'_> {
    /// Converts the value to JSON. Computed values share their parts, so the copy is charged to `budget` first.
    ///
    /// # Errors
    /// [`EvalError`] if the value is too large or has no JSON form.
    pub fn to_json(&self, budget: &mut Budget) -> Result<Value, EvalError> {
        budget.spend(self.weight())?;
        self.json()
    }

    fn json(&self) -> Result<Value, EvalError> {
        let member = |(key, value): &(Val<'_>, Val<'_>)| match key {
            Val::Text(name) => Ok((name.to_string(), value.json()?)),
            _ => Err(EvalError::Error(format!("map key {} is of type {}, not string", display(key), key.type_name()))),
        };
        let unsupported = || EvalError::Error(format!("type conversion error from '{}' to JSON", self.type_name()));
        Ok(match self {
            Self::Null | Self::Optional(None) => Value::Null,
            Self::Optional(Some(inner)) => inner.json()?,
            Self::Bool(value) => (*value).into(),
            Self::Int(number) => (*number).into(),
            Self::Uint(number) => (*number).into(),
            // A whole number must fit an integer field.
            Self::Double(number) => match number.to_string().parse::<i64>() {
                Ok(whole) => whole.into(),
                Err(_) => Number::from_f64(*number).ok_or_else(unsupported)?.into(),
            },
            Self::Text(_) | Self::Time(_) | Self::Duration(_) | Self::Quantity(_) => display(self).into(),
            Self::Bytes(bytes) => STANDARD.encode(bytes).into(),
            Self::List(list) => Value::Array(list.iter().map(|item| item.json()).collect::<Result<_, _>>()?),
            Self::Map(map) => Value::Object(map.entries().iter().map(member).collect::<Result<_, _>>()?),
            _ => return Err(unsupported()),
        })
    }

    /// Returns the type that the value's initializer names, such as `Object.spec`.
    pub fn initializer(&self) -> Option<&str> {
        if let Self::Map(Map::Initialized(_, name)) = self { Some(name) } else { None }
    }

    /// Checks that nested initializers are named after their fields, starting from the type `expected`.
    ///
    /// # Errors
    /// Upstream's message for the first one that is not.
    pub fn check_type_names(&self, expected: &str) -> Result<(), String> {
        match self {
            Self::Map(Map::Initialized(_, name)) if *name != expected => Err(format!(
                "unexpected type name {name:?}, expected {expected:?}, which matches field name path from root Object \
                 type"
            )),
            Self::Map(Map::Initialized(fields, _)) => fields
                .iter()
                .try_for_each(|(name, value)| value.check_type_names(&format!("{expected}.{}", display(name)))),
            _ => self.computed_parts().try_for_each(|part| part.check_type_names(expected)),
        }
    }

    /// Checks that a value which later expressions build on is not nested so deeply that they overflow the stack.
    ///
    /// # Errors
    /// [`EvalError`] if it is, or if `budget` runs out.
    pub fn check_depth(&self, budget: &mut Budget) -> Result<(), EvalError> {
        let mut pending = vec![(self, 0)];
        while let Some((value, depth)) = pending.pop() {
            budget.spend(1)?;
            if depth > MAX_DEPTH {
                return Err("value is nested too deeply".into());
            }
            pending.extend(value.computed_parts().map(|part| (part, depth + 1)));
        }
        Ok(())
    }

    /// Iterates over the direct parts of a computed value. Borrowed input has none.
    fn computed_parts(&self) -> impl Iterator<Item = &Self> {
        let (items, entries): (&[Self], &[(Self, Self)]) = match self {
            Self::List(List::Owned(items) | List::Union(items, _)) => (items, &[]),
            Self::Map(Map::Owned(entries) | Map::Initialized(entries, _)) => (&[], entries),
            Self::Optional(Some(inner)) => (std::slice::from_ref(&**inner), &[]),
            _ => (&[], &[]),
        };
        items.iter().chain(entries.iter().map(|(_, value)| value))
    }
}
