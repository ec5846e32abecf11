//! Brings a long list on the target up to date by changing only its ends, which is all that a queue's clients do.

use std::ops::Range;

use hashbrown::HashMap;
use velodrome_commands::file::list_elements;
use velodrome_protocol::resp::Value;

use super::target::target_error;
use crate::Failure;
use crate::connection::{Connection, RequestError};
use crate::data::items::{Item, Pages, page_elements};
use crate::data::keyspace::Fingerprinter;

/// A list without a TTL, as the target has it.
pub(super) struct CopiedList {
    fingerprinter: Fingerprinter,
    /// A hash of each element.
    elements: Vec<u64>,
    /// So many are read or pushed with one command.
    page_elements: usize,
}

/// A list as new elements before and after a range of its earlier ones.
#[derive(Default)]
struct Patch {
    head: Vec<Vec<u8>>,
    kept: Range<usize>,
    tail: Vec<Vec<u8>>,
}

impl CopiedList {
    /// `None` for any other item.
    pub(super) fn of(item: &Item) -> Option<Self> {
        let fingerprinter = Fingerprinter::default();
        let elements = list_elements(&item.payload).filter(|_| item.expires_at_ms.is_none())?;
        let elements: Vec<u64> = elements.map(|it| fingerprinter.of(it)[0]).collect();
        let page_elements = page_elements(elements.len(), item.payload.len());
        Some(Self { fingerprinter, elements, page_elements })
    }

    /// Returns false if the key must be copied whole instead. Both connections have selected its database.
    ///
    /// Every element is compared, but in pages. So the result is right only if the list does not change meanwhile.
    pub(super) fn update(
        &mut self,
        name: &[u8],
        node: &mut Connection,
        target: &mut Connection,
    ) -> Result<bool, Failure> {
        let (patch, elements) = match self.compare(name, node) {
            Ok(Some(found)) => found,
            // It has another type now, or this user may not read it in this way.
            Ok(None) | Err(RequestError::Rejected(_)) => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        self.elements = elements;
        match self.apply(name, patch, target) {
            Err(RequestError::Rejected(_)) => Ok(false),
            applied => applied.map_err(target_error),
        }
    }

    /// Also returns the hashes of the node's list. `None` if that is gone or has a TTL.
    fn compare(
        &self,
        name: &[u8],
        node: &mut Connection,
    ) -> Result<Option<(Patch, Vec<u64>)>, RequestError> {
        if !node.call_with(&[b"PTTL", name], |it| Some(*it == Value::Integer(-1)))? {
            return Ok(None);
        }
        // The first position of each element.
        let positions: HashMap<u64, usize> =
            self.elements.iter().copied().enumerate().rev().map(|(at, it)| (it, at)).collect();
        let (mut patch, mut hashes) = (Patch::default(), Vec::new());
        let length = node.call_with(&[b"LLEN", name], |it| it.as_count())? as usize;
        Pages { node, name, page_elements: self.page_elements }.list(length, |element| {
            let hash = self.fingerprinter.of(element)[0];
            hashes.push(hash);
            if !patch.kept.is_empty() {
                match patch.tail.is_empty() && self.elements.get(patch.kept.end) == Some(&hash) {
                    true => patch.kept.end += 1,
                    false => patch.tail.push(element.to_vec()),
                }
            } else if let Some(&at) = positions.get(&hash) {
                patch.kept = at..at + 1;
            } else {
                patch.head.push(element.to_vec());
            }
        })?;
        Ok(Some((patch, hashes)))
    }

    /// Returns whether the target's list then has the expected length.
    fn apply(
        &self,
        name: &[u8],
        patch: Patch,
        target: &mut Connection,
    ) -> Result<bool, RequestError> {
        let Patch { mut head, kept, tail } = patch;
        // A range that ends before its start removes all elements.
        let range = if kept.is_empty() { [1, 0] } else { [kept.start, kept.end - 1] }
            .map(|it| it.to_string());
        target
            .call_with(&[b"LTRIM", name, range[0].as_bytes(), range[1].as_bytes()], |_| Some(()))?;
        head.reverse();
        for (command, elements) in [(b"LPUSH", head), (b"RPUSH", tail)] {
            for page in elements.chunks(self.page_elements) {
                let words = [&command[..], name].into_iter().chain(page.iter().map(Vec::as_slice));
                target.call_with(&words.collect::<Vec<_>>(), |_| Some(()))?;
            }
        }
        target.call_with(&[b"LLEN", name], |it| Some(it.as_count()? == self.elements.len() as u64))
    }
}
