//! The consumer groups of a stream, by name.
//!
//! `COPY`, snapshots and the undo log clone a stream. The groups are stored in pages, which the
//! clones share, so the next change of a group copies only its page and the list of pages.
//!
//! Invariant: no page is empty, and each name in a page is below all names in the next page.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Group;

/// A page with more groups is split in halves.
const PAGE_GROUPS_MAX: usize = 128;

type Page = BTreeMap<Arc<[u8]>, Group>;

/// An ordered map from names to groups, copy on write.
#[derive(Clone, Debug, Default)]
pub(super) struct Groups {
    pages: Arc<Vec<Arc<Page>>>,
    len: usize,
}

impl Groups {
    /// Adds a group, or replaces the one of this name.
    pub(super) fn insert(&mut self, name: &[u8], group: Group) {
        let at = self.page_of(name);
        let pages = Arc::make_mut(&mut self.pages);
        if pages.is_empty() {
            pages.push(Arc::default());
        }
        let page = Arc::make_mut(&mut pages[at]);
        if page.insert(name.into(), group).is_none() {
            self.len += 1;
        }
        if page.len() > PAGE_GROUPS_MAX {
            let middle = page.keys().nth(page.len() / 2).cloned().expect("the page has groups");
            let upper = page.split_off(&middle);
            pages.insert(at + 1, Arc::new(upper));
        }
    }

    /// Removes a group, and returns it.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Group> {
        let at = self.page_with(name)?;
        let pages = Arc::make_mut(&mut self.pages);
        let group = Arc::make_mut(&mut pages[at]).remove(name)?;
        self.len -= 1;
        if pages[at].is_empty() {
            pages.remove(at);
        }
        Some(group)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        let at = self.page_with(name)?;
        let pages = Arc::make_mut(&mut self.pages);
        Arc::make_mut(&mut pages[at]).get_mut(name)
    }

    /// Frees one leaf; returns whether the rest may be dropped at once. Nothing else may use the
    /// groups afterwards.
    pub(super) fn free_step(&mut self) -> bool {
        // The last owner of a shared part frees that part.
        let Some(pages) = Arc::get_mut(&mut self.pages) else { return true };
        if let Some(page) = pages.last_mut().and_then(Arc::get_mut) {
            if page.last_entry().is_some_and(|mut last| last.get_mut().free_step()) {
                page.pop_last();
            }
            if !page.is_empty() {
                return false;
            }
        }
        pages.pop();
        pages.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Group> {
        self.pages.get(self.page_of(name))?.get(name)
    }

    /// The highest name.
    pub(super) fn last_name(&self) -> Option<&Arc<[u8]>> {
        self.pages.last()?.keys().next_back()
    }

    /// The groups in the order of their names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<[u8]>, &Group)> {
        self.pages.iter().flat_map(|page| page.iter())
    }

    /// The position of the page that has this name, if any. A change looks here first, so that a
    /// missing group causes no copy.
    fn page_with(&self, name: &[u8]) -> Option<usize> {
        let at = self.page_of(name);
        self.pages.get(at)?.contains_key(name).then_some(at)
    }

    /// The position of the page to which a name belongs; 0 without pages.
    fn page_of(&self, name: &[u8]) -> usize {
        let later_pages = self.pages.get(1..).unwrap_or_default();
        later_pages.partition_point(|page| page.keys().next().is_some_and(|first| **first <= *name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT: usize = 1_000;

    fn name(number: usize) -> Vec<u8> {
        format!("{number:04}").into_bytes()
    }

    fn many_groups() -> Groups {
        let mut groups = Groups::default();
        for number in 0..COUNT {
            groups.insert(&name(number * 7 % COUNT), Group::default());
        }
        groups
    }

    #[test]
    fn groups_keep_their_order_across_pages() {
        let mut groups = many_groups();
        for number in 0..COUNT / 2 {
            assert!(groups.remove(&name(number)).is_some());
            assert!(groups.get_mut(&name(number)).is_none());
        }
        let left: Vec<_> = (COUNT / 2..COUNT).map(name).collect();
        assert_eq!(groups.iter().map(|(name, _)| name.to_vec()).collect::<Vec<_>>(), left);
        assert!(left.iter().all(|name| groups.get(name).is_some()));
        assert_eq!(groups.len(), left.len());
        assert_eq!(groups.last_name().map(|name| name.to_vec()), Some(name(COUNT - 1)));
        assert!((0..COUNT).any(|_| groups.free_step()));
    }

    #[test]
    fn change_of_a_cloned_group_copies_only_its_page() {
        let old = many_groups();
        let mut new = old.clone();
        new.get_mut(&name(500)).expect("the group exists").entries_read = Some(1);
        assert_eq!(old.get(&name(500)).and_then(|group| group.entries_read), None);
        let pairs = old.iter().zip(new.iter());
        let copied = pairs.filter(|((_, old), (_, new))| !std::ptr::eq(*old, *new)).count();
        assert!((1..=PAGE_GROUPS_MAX).contains(&copied), "{copied}");
    }
}
