//! Merge patches [RFC 7396], for `JSON.MERGE`: an object changes the members that it names, and
//! `null` removes one. Any other patch replaces the value.
//!
//! There are two ways, which give the same text. A flat value is written anew in one pass. In a
//! spread object (`node.rs`), a small patch looks up its names, and changes only those members.
//!
//! Every replica applies the patch. Both ways count the bytes that they read in a [`Budget`], and
//! the choice depends only on replicated state. The depth of the patch bounds the recursion.

use std::collections::BTreeMap;

use crate::document::close;
use crate::{Budget, Document, Edit, Error, Json, Kind, Node};

/// Stands for a value that a patch ignores, or for a missing one.
const NOTHING: Json<'_> = Json::new(b"null");

impl<'a> Edit<'a> {
    /// Applies a merge patch to a value. New members follow the old ones.
    pub fn merge(
        &mut self,
        old: Node<'a>,
        patch: Json<'_>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let are_objects = old.kind() == Kind::Object && patch.kind() == Kind::Object;
        let mut text = Vec::new();
        match old {
            Node::Flat(old) => write_merged(old, patch, budget, &mut text)?,
            // Nothing of the old value stays, so it need not be read.
            Node::Spread(_) if !are_objects => write_merged(NOTHING, patch, budget, &mut text)?,
            // One walk for each name of the patch reads less than a pass over the whole object.
            Node::Spread(_) if patch.members().count() * old.walk_bytes() <= old.text_len() => {
                return self.merge_by_name(old, patch, budget);
            }
            // One pass is cheaper than a search for each name.
            Node::Spread(_) => write_merged(Json::new(&old.text()), patch, budget, &mut text)?,
        }
        self.replace(old, Document::checked(text, self.bytes_max())?.root())
    }

    /// Changes only those members of a spread object that the patch names.
    fn merge_by_name(
        &mut self,
        object: Node<'a>,
        patch: Json<'_>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        budget.spend(object.walk_bytes() + patch.text().len())?;
        // The number of old members that the patch has not removed.
        let mut kept = object.count();
        // The new members, each after a comma.
        let mut added = Vec::new();
        for (name, change) in patch.members() {
            let member = object.member(name.text(), budget)?;
            budget.spend(object.walk_bytes() + member.map_or(0, Node::walk_bytes))?;
            match (member, change.kind()) {
                (None, Kind::Null) => {}
                (None, _) => {
                    added.push(b',');
                    write_name(name, &mut added);
                    write_merged(NOTHING, change, budget, &mut added)?;
                }
                (Some(value), Kind::Null) => {
                    self.remove(value);
                    kept -= 1;
                }
                (Some(value), _) => self.merge(value, change, budget)?,
            }
        }
        // If no old member stays, the first new one needs no comma.
        let first_comma = usize::from(kept == 0 && !added.is_empty());
        // Even without new members the patch counts as a change, as it does in a flat text.
        self.extend(object, &[&added[first_comma..]])
    }
}

/// Appends the result of a patch on `old`. A value that is no object has no members to keep.
fn write_merged(
    old: Json<'_>,
    patch: Json<'_>,
    budget: &mut Budget,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    budget.spend(old.text().len() + patch.text().len())?;
    if patch.kind() != Kind::Object {
        out.extend_from_slice(patch.text());
        return Ok(());
    }
    let mut changes: BTreeMap<_, _> =
        patch.members().map(|(name, value)| (name.text(), value)).collect();
    out.push(b'{');
    // The old members come first, and then all names of the patch. Each change is taken from
    // `changes` when it is applied, so only new members are left for the second half.
    let old_members = old.members().map(|(name, value)| (name, Some(value)));
    for (name, value) in old_members.chain(patch.members().map(|(name, _)| (name, None))) {
        match (value, changes.remove(name.text())) {
            // The change was applied to an old member.
            (None, None) => continue,
            (_, Some(change)) if change.kind() == Kind::Null => continue,
            (_, Some(change)) => {
                write_name(name, out);
                write_merged(value.unwrap_or(NOTHING), change, budget, out)?;
            }
            (Some(value), None) => {
                write_name(name, out);
                out.extend_from_slice(value.text());
            }
        }
        out.push(b',');
    }
    close(b'}', out);
    Ok(())
}

fn write_name(name: Json<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(name.text());
    out.push(b':');
}
