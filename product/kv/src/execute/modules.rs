//! The access of commands to the values of modules' types (`values/module.rs`).
//!
//! `Lookup::module` reads such a value. The functions here are not generic in the type, apart from
//! their first lines, so each type adds little code.

use flotilla_module::ModuleValue;

use super::{Failure, Lookup, WriteCall};
use crate::values::{Large, Module};

impl WriteCall<'_> {
    /// Edits the value at a key in place; `None` if the key is absent. `edit` must reserve its
    /// memory and work, and may fail only before its first change. An edit that leaves the value
    /// as it was is no write: it has no event and no effect, and breaks no watch.
    pub(crate) fn edit_module<T: ModuleValue, R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut T) -> Result<R, Failure>,
    ) -> Result<Option<R>, Failure> {
        // A `FnOnce` can't be called through a reference, so the closure takes it out of an option.
        let mut edit = Some(edit);
        let mut result = None;
        self.edit_any_module(key, &mut |value| {
            let value = value.downcast_mut().ok_or(Failure::WrongType);
            result = edit.take().map(|edit| value.and_then(edit));
        })?;
        result.transpose()
    }

    fn edit_any_module(
        &mut self,
        key: &[u8],
        edit: &mut dyn FnMut(&mut dyn ModuleValue),
    ) -> Result<(), Failure> {
        self.check_writable(key)?;
        let at = self.table_of(key);
        let keyspace = &mut self.state.keyspace;
        // An edit that changes nothing is a use, too.
        keyspace.note_use(at, key);
        keyspace.edit_module(at, key, self.scope.now_ms, edit).map_err(|_| Failure::WrongType)
    }

    /// Sets a key to a value whose memory the command has reserved. A key that exists keeps its
    /// expiry.
    pub(crate) fn set_module(&mut self, key: &[u8], value: Box<dyn ModuleValue>) {
        if self.check_writable(key).is_err() {
            return;
        }
        let at = self.table_of(key);
        let expires_at_ms = self.entry(key).and_then(|entry| entry.expires_at_ms);
        // The host paces itself by these bytes.
        self.state.context.generated_bytes += value.pieces().memory_bytes();
        let large = Large::Module(Module::new(value));
        self.state.keyspace.set_built(at, key, large, expires_at_ms, usize::MAX);
    }
}
