//! Keyset pagination. Each page starts after the last key of the previous page, so concurrent changes never cause items
//! to be skipped.

use std::{collections::BTreeMap, ops::Bound};

/// A request for one page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest<K> {
    /// The last key of the previous page, or `None` for the first page.
    pub after: Option<K>,
    /// The maximum number of items. At least 1.
    pub limit: usize,
}

/// One page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed<T, K> {
    pub items: Vec<T>,
    /// The last key of this page, if more items follow.
    pub next: Option<K>,
}

impl<K> ListRequest<K> {
    pub(crate) fn start(&self) -> Bound<&K> {
        self.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded)
    }

    /// Returns a page of the account's objects merged with the system objects. An account's object shadows a system
    /// object with the same name.
    pub(crate) fn page_of_both<T: Clone>(&self, own: &BTreeMap<K, T>, system: &BTreeMap<K, T>) -> Listed<T, K>
    where
        K: Clone + Ord,
    {
        let rest = (self.start(), Bound::Unbounded);
        let mut both: BTreeMap<_, _> = system.range::<K, _>(rest).collect();
        both.extend(own.range::<K, _>(rest).take(self.limit.saturating_add(1)));
        self.page(both.into_iter().map(|(key, item)| (key.clone(), item.clone())))
    }

    /// Returns a page of `items`, which must be sorted by key and start after the previous page.
    pub(crate) fn page<T>(&self, items: impl Iterator<Item = (K, T)>) -> Listed<T, K> {
        let mut items = items.peekable();
        let mut page = Vec::new();
        while let Some((key, item)) = items.next() {
            page.push(item);
            if page.len() == self.limit {
                let next = items.peek().is_some().then_some(key);
                return Listed { items: page, next };
            }
        }
        Listed { items: page, next: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(limit: usize) -> Vec<Vec<u32>> {
        let (mut after, mut pages) = (None, Vec::new());
        loop {
            let request = ListRequest { after, limit };
            let numbers = (0..7).filter(|number| request.after.is_none_or(|after| *number > after));
            let Listed { items, next } = request.page(numbers.map(|number| (number, number)));
            pages.push(items);
            after = next;
            if after.is_none() {
                return pages;
            }
        }
    }

    #[test]
    fn every_item_is_on_one_page_and_no_page_is_empty() {
        assert_eq!(pages(3), [vec![0, 1, 2], vec![3, 4, 5], vec![6]]);
        assert_eq!(pages(7), [vec![0, 1, 2, 3, 4, 5, 6]]);
        assert_eq!(pages(50), [vec![0, 1, 2, 3, 4, 5, 6]]);
    }
}
