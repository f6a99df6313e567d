//! The categories of commands, as `ACL CAT` lists them.

use flotilla_kv::command::{Spec, all};

/// Redis's categories, in its order.
pub const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Looks up a category by name, ignoring case. The name has no leading `@`.
pub fn category(name: &[u8]) -> Option<&'static str> {
    CATEGORIES.into_iter().find(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// The commands and subcommands of a category.
pub fn commands_of(category: &str) -> impl Iterator<Item = &'static Spec> {
    let every = all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    every.filter(move |spec| is_of(spec, category))
}

/// Whether a command belongs to a category.
pub(crate) fn is_of(spec: &Spec, category: &str) -> bool {
    spec.acl_categories.iter().any(|own| own.strip_prefix('@') == Some(category))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_category_of_the_table_is_listed() {
        for spec in all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
            for own in spec.acl_categories {
                let name = own.strip_prefix('@').expect("a category begins with @");
                assert_eq!(category(name.as_bytes()), Some(name), "{}", spec.name);
            }
        }
    }
}
