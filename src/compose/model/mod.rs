//! The resolved model as structs.
//!
//! The model's JSON is printed, and goes into digests and stored records, so the structs only borrow from it. An absent
//! key reads as empty. A field is a [`Value`](serde_json::Value) where the model may hold a string or a number, or
//! where the value is copied as it is.

/// Declares views as [`skein_object::views`] does. `in` names their places in the model, with `*` for any name or
/// index, and a generated test looks up each key there in the loader's schema.
macro_rules! model {
    ($(
        $(#[$meta:meta])*
        pub struct $name:ident in $($place:literal)|+ { $($key:literal => $field:ident: $type:ty,)* }
    )+) => {
        skein_object::views! { $($(#[$meta])* pub struct $name { $($key => $field: $type,)* })+ }

        #[cfg(test)]
        #[test]
        #[allow(clippy::extra_unused_lifetimes, reason = "the types of the fields name it")]
        fn keys_are_in_the_loaders_schema() {
            fn check<'a>() {
                $($crate::model::tests::check(
                    &[$($place),+],
                    &[$(($key, <$type as skein_object::typed::FromJson<'a>>::TYPE)),*],
                );)+
            }
            check();
        }
    };
}

mod deploy;
mod network;
mod service;
mod settings;
mod storage;
#[cfg(test)]
mod tests;

use skein_object::typed::Entries;

pub use deploy::*;
pub use network::*;
pub use service::*;
pub use settings::*;
pub use storage::*;

model! {
    /// A project's model.
    pub struct Model in "" {
        "services" => services: Entries<'a, Service<'a>>,
        "networks" => networks: Entries<'a, Network<'a>>,
        "volumes" => volumes: Entries<'a, Volume<'a>>,
        "secrets" => secrets: Entries<'a, File<'a>>,
        "configs" => configs: Entries<'a, File<'a>>,
        "x-skein" => settings: Settings<'a>,
    }
}

impl<'a> Model<'a> {
    /// Returns the service `key`, which is empty if there is none.
    pub fn service(self, key: &str) -> Service<'a> {
        Service::of(&self.services().json()[key])
    }

    /// Returns the network `key`, which is empty if there is none.
    pub fn network(self, key: &str) -> Network<'a> {
        Network::of(&self.networks().json()[key])
    }

    /// Returns the volume `key`, which is empty if there is none.
    pub fn volume(self, key: &str) -> Volume<'a> {
        Volume::of(&self.volumes().json()[key])
    }

    /// Returns the entry `key` of the section `secrets` or `configs`, which is empty if there is none.
    pub fn file(self, section: &str, key: &str) -> File<'a> {
        File::of(&self.json()[section][key])
    }
}
