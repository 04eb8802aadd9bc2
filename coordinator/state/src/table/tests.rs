//! Tests that compare a table with an ordered map, and check how its pages are filled and shared.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

type Small = Table<u16, u32, 4>;

fn rows(table: &Small) -> Vec<(u16, u32)> {
    table.iter().map(|(key, row)| (*key, *row)).collect()
}

fn check_shape(table: &Small) {
    assert!(table.pages().all(|page| (1..=4).contains(&page.rows.len())));
    for group in &table.groups {
        assert!(
            (1..=GROUP_PAGES_MAX).contains(&group.pages.len())
                && group.first == group.pages[0].first
        );
        assert!(group.pages.iter().all(|entry| entry.first == entry.page.rows[0].0));
    }
    assert!(rows(table).windows(2).all(|pair| pair[0].0 < pair[1].0));
    assert_eq!(table.len(), rows(table).len() as u64);
}

/// Returns a copy of the table after a round trip through a snapshot.
fn round_trip(table: &Small) -> Small {
    let (mut copy, mut cursor, mut page) = (Small::new(), Cursor::default(), Vec::new());
    while table.write_page(&mut cursor, &mut page) {
        copy.read_page(&page).unwrap();
        page.clear();
    }
    copy
}

proptest! {
    /// The table is compared with a `BTreeMap`, and earlier clones of the table must not change.
    #[test]
    fn behaves_as_an_ordered_map(steps in prop::collection::vec((0u8..4, 0u16..64, any::<u32>()), 0..200)) {
        let mut table = Small::new();
        let mut oracle = BTreeMap::new();
        let mut views = Vec::new();
        for (kind, key, row) in steps {
            match kind {
                0 | 1 => prop_assert_eq!(table.insert(key, row), oracle.insert(key, row)),
                2 => prop_assert_eq!(table.remove(&key), oracle.remove(&key)),
                _ => {
                    if let Some(old) = table.get_mut(&key) { *old = row; }
                    if let Some(old) = oracle.get_mut(&key) { *old = row; }
                    views.push((table.clone(), table.root(), oracle.clone()));
                }
            }
            check_shape(&table);
            prop_assert_eq!(table.get(&key), oracle.get(&key));
            prop_assert_eq!(table.at_or_before(&key), oracle.range(..=key).next_back());
        }
        views.push((table.clone(), table.root(), oracle));
        for (view, root, rows_then) in views {
            prop_assert_eq!(rows(&view), rows_then.clone().into_iter().collect::<Vec<_>>());
            let rehashed = round_trip(&view);
            prop_assert_eq!(view.root(), root);
            prop_assert_eq!(rehashed.root(), root);
            let range: Vec<u16> = view.range(10..=40).map(|(key, _)| *key).collect();
            prop_assert_eq!(range, rows_then.range(10..=40).map(|(key, _)| *key).collect::<Vec<_>>());
            let reversed: Vec<u16> = view.range(..30).rev().map(|(key, _)| *key).collect();
            prop_assert_eq!(reversed, rows_then.range(..30).rev().map(|(key, _)| *key).collect::<Vec<_>>());
        }
    }
}

#[test]
fn rows_in_order_fill_their_pages() {
    let mut table = Small::new();
    (0..40).for_each(|key| assert_eq!(table.insert(key, 0), None));
    assert_eq!(table.pages().count(), 10);
}

#[test]
fn a_clone_shares_all_pages_but_the_written_one() {
    let mut table = Small::new();
    (0..40).for_each(|key| assert_eq!(table.insert(key, 0), None));
    let view = table.clone();
    *table.get_mut(&17).unwrap() = 1;
    let shared = table.pages().zip(view.pages()).filter(|(a, b)| std::ptr::eq(*a, *b)).count();
    assert_eq!(shared, 9);
    assert_ne!(table.root(), view.root());
    *table.get_mut(&17).unwrap() = 0;
    assert_eq!(table.root(), view.root());
}

#[test]
fn invalid_pages_are_refused() {
    let page = |rows: Vec<(u16, u32)>| postcard::to_vec(&rows).unwrap();
    let mut table = Small::new();
    for bad in [vec![], vec![(1, 0), (1, 0)], vec![(2, 0), (1, 0)], vec![(0, 0); 5]] {
        assert!(table.read_page(&page(bad)).is_err());
    }
    table.read_page(&page(vec![(4, 0)])).unwrap();
    assert!(table.read_page(&page(vec![(4, 0)])).is_err());
    assert!(table.read_page(&[page(vec![(5, 0)]), vec![0]].concat()).is_err());
    table.read_page(&page(vec![(5, 0)])).unwrap();
}

#[test]
fn pages_and_views_take_no_more_memory_than_they_can_use() {
    let mut table = Table::<u64, u64, 16>::new();
    let mut views = Vec::new();
    for number in 0..2_000_u64 {
        table.insert(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), number);
        if number % 50 == 0 {
            views.push(table.clone());
        }
    }
    assert_eq!(table.pages().map(|page| page.rows.capacity()).max(), Some(17));

    let (mut view, mut record) = (table.clone(), Vec::new());
    part::encode(&vec![(1_u64, 7_u64)], &mut record);
    view.restore_rows(&record).unwrap();
    assert_eq!((view.get(&1), view.fingers.buckets()), (Some(&7), 0));
    assert!(table.fingers.buckets() > 2_000);
}
