//! Typed views: read-only accessors that borrow from an object's JSON.
//!
//! A view copies nothing and needs no deserializer. It reads an absent field, or one of another type, as empty. A
//! misspelt accessor does not compile, and a misspelt key in a [`views!`](crate::views) declaration fails the test that
//! compares it with the upstream schema. Predicates that several crates need are methods of these views.

mod common;
mod field;
mod node;
mod pod;
mod pod_status;
mod service;
mod storage;
#[cfg(test)]
mod tests;
mod workload;

pub use common::*;
pub use field::{Entries, FromJson, JsonType, List, StringMap, check_against_schema};
pub use node::*;
pub use pod::*;
pub use pod_status::*;
pub use service::*;
pub use storage::*;
pub use workload::*;

#[doc(hidden)]
pub use serde_json::Value as Json;

/// Declares views, each with accessors of the form `"jsonKey" => name: Type`, where the type is [`FromJson`].
///
/// `in` names the upstream definitions that a view covers, without `io.k8s.`, and a generated test checks each key and
/// type against them. That test has a fixed name, so a module can call this macro once.
#[macro_export]
macro_rules! views {
    ($(
        $(#[$meta:meta])*
        $vis:vis struct $name:ident $(in $($definition:literal)|+)? {
            $($(#[$field_meta:meta])* $key:literal => $field:ident: $type:ty,)*
        }
    )+) => {
        $(
            $(#[$meta])*
            #[derive(Clone, Copy, Debug, PartialEq)]
            $vis struct $name<'a>(&'a $crate::typed::Json);

            impl<'a> $name<'a> {
                /// Views a JSON value.
                #[allow(dead_code, reason = "a nested view is only read from its parent")]
                pub fn of(json: &'a $crate::typed::Json) -> Self {
                    Self(json)
                }

                /// Returns the JSON behind the view, to copy or compare it whole.
                #[allow(dead_code, reason = "most views are only read")]
                pub fn json(self) -> &'a $crate::typed::Json {
                    self.0
                }
                $(
                    #[doc = concat!("Reads `", $key, "`.")]
                    $(#[$field_meta])*
                    #[allow(clippy::wrong_self_convention, reason = "an accessor is named after its key")]
                    pub fn $field(self) -> $type {
                        $crate::typed::FromJson::from_json(&self.0[$key])
                    }
                )*
            }

            impl<'a> $crate::typed::FromJson<'a> for $name<'a> {
                const TYPE: $crate::typed::JsonType = $crate::typed::JsonType::Object;

                fn from_json(json: &'a $crate::typed::Json) -> Self {
                    Self(json)
                }
            }
        )+

        #[cfg(test)]
        #[test]
        #[allow(clippy::extra_unused_lifetimes, reason = "the types of the fields name it")]
        fn views_match_the_schema() {
            fn check<'a>() {
                $($crate::typed::check_against_schema(
                    &[$($($definition),+)?],
                    &[$(($key, <$type as $crate::typed::FromJson<'a>>::TYPE)),*],
                );)+
            }
            check();
        }
    };
}
