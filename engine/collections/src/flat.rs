//! Edits of a collection in its flat form, without building a tree for it.

use crate::batch::{NAMES_MIN, Rewrite};
use crate::collection::{Collection, FLAT_LEN_MAX, HAS_EXPIRY, form_with, tree_config};
use crate::edit::Edit;
use crate::page::{PageOp, PageView};
use crate::row::{ExpiryPrefix, Kind, Row, Rows};
use crate::view::View;

/// Applies encoded edits to the flat form in `flat`, with the result of [`Collection::apply`]. If
/// that is longer than [`FLAT_LEN_MAX`], it is returned instead, and `flat` is unspecified.
#[must_use]
pub fn edit_flat(
    kind: Kind,
    seed: u64,
    flat: &mut Vec<u8>,
    mut edits: &[u8],
) -> Option<Collection> {
    if flat.is_empty() {
        flat.push(0);
    }
    let are_many = Edit::all(kind, edits).nth(NAMES_MIN - 1).is_some();
    if are_many && let Some(rewrite) = Rewrite::of(View::flat(kind, seed, flat), edits) {
        if rewrite.needs_pages() {
            return Some(rewrite.to_collection());
        }
        let rewritten = rewrite.to_flat();
        if rewritten.len() > FLAT_LEN_MAX {
            return Some(Collection::read(kind, seed, &rewritten));
        }
        flat.clone_from(&rewritten);
        return None;
    }
    // Each edit takes a pass over the rows, so many or long ones are better applied to a tree.
    if edits.len() <= FLAT_LEN_MAX && !are_many {
        Edit::all(kind, std::mem::take(&mut edits)).for_each(|edit| apply(kind, seed, flat, &edit));
    }
    if edits.is_empty() && flat.len() <= FLAT_LEN_MAX {
        return None;
    }
    let mut collection = Collection::read(kind, seed, flat);
    collection.apply(edits);
    if collection.flat_len() > FLAT_LEN_MAX {
        return Some(collection);
    }
    flat.clear();
    collection.append_to(flat);
    None
}

fn apply(kind: Kind, seed: u64, flat: &mut Vec<u8>, edit: &Edit<'_>) {
    let config = tree_config(kind, flat[0], seed);
    let change = |flat: &mut Vec<u8>, op: PageOp<'_>| {
        let (len, splice) = (flat.len() - 1, op.splice(config, PageView::flat(&flat[1..]))?);
        flat.resize(1 + len.max(splice.len_after(len)), 0);
        splice.apply(&mut flat[1..], len);
        flat.truncate(1 + splice.len_after(len));
        Some(splice.added)
    };
    let remove = |flat: &mut Vec<u8>, name: &[u8]| {
        if let Some((_, span)) = PageView::flat(&flat[1..]).find_name(config.layout, name) {
            flat.drain(1 + span.start..1 + span.end);
        }
    };
    match edit {
        Edit::Put(new) => {
            if kind == Kind::Sorted {
                remove(flat, new.row.name);
            }
            // The form already reflects the number of rows, unless that has grown.
            let has_grown = change(flat, PageOp::Put(new)) == Some(1);
            let rows = if has_grown { Rows::of(kind, flat).advance(usize::MAX) } else { 1 };
            flat[0] = form_with(kind, flat[0], &new.row, rows as u64);
        }
        Edit::Remove(name) => remove(flat, name),
        Edit::Insert(rank, row) => _ = change(flat, PageOp::Insert(*rank as usize, row)),
        Edit::Cut(rank, count) => _ = change(flat, PageOp::Cut(*rank as usize, *count as usize)),
        Edit::Expire(expires_at_ms, field) => {
            let (field, prefix) = (Row::named(field), ExpiryPrefix::new(*expires_at_ms));
            if change(flat, PageOp::SetExpiry(&field, prefix.as_bytes())).is_some()
                && *expires_at_ms > 0
            {
                flat[0] |= HAS_EXPIRY;
            }
        }
    }
}
