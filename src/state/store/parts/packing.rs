//! Decides which of an object's bytes are compressed in memory, and against which others.

use std::sync::Arc;

use skein_object::{Kind, kinds};
use skein_packed::{Packed, Packer};

use super::object::Object;

/// The forms in which an object is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// The signed record of a change or an epoch decision.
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
        if *kind == kinds::CUSTOM_RESOURCE_DEFINITION {
            // A schema repeats itself far more than it resembles another.
            bytes.compress();
        } else if *kind != kinds::SECRET {
            // A dictionary outlives its object, which a Secret's values must not.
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
        self.pack_epochs(object);
    }

    /// Compresses an object's epoch decision and the retained records of the previous epoch.
    pub fn pack_epochs(&mut self, object: &mut Object) {
        let decision = object.epoch.as_mut().map(|epoch| &mut Arc::make_mut(epoch).record);
        for record in object.former.iter_mut().chain(decision) {
            self.pack(object.working.birth.key.kind, Form::Change, record);
        }
    }

    /// Compresses a newly published intent, unless another is about to replace it. The working state shares it.
    /// `before` is the intent that was published until now.
    pub fn pack_published(&mut self, object: &mut Object, before: Option<&Packed>) {
        let working = &mut object.working;
        if let Some(published) = object.published.as_mut().filter(|published| published.intent == working.intent) {
            match before.filter(|before| **before == working.intent) {
                Some(same) => working.intent = same.clone(),
                None => self.pack(working.birth.key.kind, Form::Intent, &mut working.intent),
            }
            published.intent = working.intent.clone();
        }
    }
}
