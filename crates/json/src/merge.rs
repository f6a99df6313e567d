//! Merge patches [RFC 7396]: an object changes the members that it names, and `null` removes one.

use std::collections::BTreeMap;

use crate::document::close;
use crate::{Budget, Document, Error, Json, Kind};

impl Json<'_> {
    /// The value after a merge patch. New members follow the old ones.
    pub fn merged(self, patch: Json<'_>, budget: &mut Budget) -> Result<Document, Error> {
        let mut text = Vec::new();
        write_merged(self, patch, budget, &mut text)?;
        Document::checked(text)
    }
}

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
    let old_members = old.members().map(|(name, value)| (name, Some(value)));
    for (name, value) in old_members.chain(patch.members().map(|(name, _)| (name, None))) {
        match (value, changes.remove(name.text())) {
            // The change has met an old member.
            (None, None) => continue,
            (_, Some(change)) if change.kind() == Kind::Null => continue,
            (_, Some(change)) => {
                write_name(name, out);
                write_merged(value.unwrap_or(Json::new(b"null")), change, budget, out)?;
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
