//! JSON Merge Patch (RFC 7396), as splices. It recurses as deep as the patch is.

use velodrome_collections::steps::{for_each, sort_by};

use super::Recursive;
use super::edits::Edits;
use super::meter::Meter;
use super::node::{Kind, Node};

/// Applies a patch to a value.
pub(super) fn merge<'a>(
    target: Node<'a>,
    patch: Node<'a>,
    edits: &'a mut Edits,
    meter: &'a mut Meter,
) -> Recursive<'a, ()> {
    Box::pin(async move {
        if target.kind() != Kind::Object || patch.kind() != Kind::Object {
            let mut text = Vec::new();
            write_without_nulls(patch, &mut text, meter).await?;
            return edits.replace(target.range(meter).await?, &text, meter).await;
        }
        let changes = patch.sorted_members(meter).await?;
        let mut is_applied = vec![false; changes.len()];
        let (mut members, mut has_members) = (target.children(), false);
        while let Some(member) = members.next(meter).await? {
            if let Ok(at) = changes.binary_search_by(|it| it.name().cmp(member.name())) {
                is_applied[at] = true;
                if changes[at].kind() == Kind::Null {
                    let start = member.start() - member.label().len();
                    let end = members.end(meter).await?;
                    // The comma before it is still there only if a member before it is.
                    edits.remove(match has_members {
                        true => start - 1..end,
                        false => start..end + usize::from(target.text()[end] == b','),
                    });
                    continue;
                }
                merge(member, changes[at], edits, meter).await?;
            }
            has_members = true;
        }

        let (mut added, mut text) = (Vec::new(), Vec::new());
        for_each(changes.len(), 0..changes.len(), |at| {
            added.extend(
                (!is_applied[at] && changes[at].kind() != Kind::Null).then_some(changes[at]),
            );
        })
        .await;
        sort_by(&mut added, |one, other| one.start().cmp(&other.start())).await;
        for member in added {
            text.extend(std::mem::replace(&mut has_members, true).then_some(b','));
            text.extend_from_slice(member.label());
            write_without_nulls(member, &mut text, meter).await?;
        }
        edits.insert(members.end(meter).await?, &[&text], meter).await
    })
}

/// Appends what a patch makes of a value that is no object.
fn write_without_nulls<'a>(
    patch: Node<'a>,
    out: &'a mut Vec<u8>,
    meter: &'a mut Meter,
) -> Recursive<'a, ()> {
    Box::pin(async move {
        if patch.kind() != Kind::Object {
            let text = patch.bytes(meter).await?;
            meter.copy(text, out).await;
            return Ok(());
        }
        out.push(b'{');
        let (mut members, empty_len) = (patch.children(), out.len());
        while let Some(member) = members.next(meter).await? {
            if member.kind() != Kind::Null {
                out.extend((out.len() > empty_len).then_some(b','));
                out.extend_from_slice(member.label());
                write_without_nulls(member, out, meter).await?;
            }
        }
        out.push(b'}');
        Ok(())
    })
}
