//! Decides which of an object's bytes are compressed in memory, and against which others.

use std::sync::Arc;

use skein_object::{Kind, kinds};
use skein_packed::{Packed, Packer};

use super::object::Object;

/// The forms in which an object is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// The signed record of a change.
    Change,
    /// The signed record of a register.
    Register,
    /// The JSON from which the served form is rendered.
    Intent,
    /// The JSON in a snapshot.
    Served,
}

/// Compresses each form of an object against the same form of others of its kind.
#[derive(Debug, Default)]
pub struct ObjectPacker(Packer<(Form, &'static Kind)>);

impl ObjectPacker {
    /// Compresses one form of an object, if that saves memory.
    pub fn pack(&mut self, kind: &'static Kind, form: Form, bytes: &mut Packed) {
        // A dictionary outlives its object, which a Secret's values must not. The API server shares a CRD's plain JSON.
        if *kind != kinds::SECRET && *kind != kinds::CUSTOM_RESOURCE_DEFINITION {
            self.0.pack((form, kind), bytes);
        }
    }

    /// Compresses the record of a register.
    pub fn pack_register(&mut self, kind: &'static Kind, record: &Arc<[u8]>) -> Packed {
        let mut record = record.into();
        self.pack(kind, Form::Register, &mut record);
        record
    }

    /// Compresses an object that was read from disk, before it is published.
    pub fn pack_loaded(&mut self, object: &mut Object) {
        let kind = object.working.birth.key.kind;
        self.pack(kind, Form::Intent, &mut object.working.intent);
        object.changes.shrink_to_fit();
        object.changes.iter_mut().for_each(|stored| self.pack(kind, Form::Change, &mut stored.record));
    }

    /// Compresses a newly published intent, unless another is about to replace it. The working state shares it.
    pub fn pack_published(&mut self, object: &mut Object, is_new: bool) {
        let working = &mut object.working;
        if let Some(published) = object.published.as_mut().filter(|published| published.intent == working.intent) {
            if is_new {
                self.pack(working.birth.key.kind, Form::Intent, &mut working.intent);
            }
            published.intent = working.intent.clone();
        }
    }
}
