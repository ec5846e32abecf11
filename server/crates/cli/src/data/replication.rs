//! Commands as a primary writes them to its replication stream and its append-only file.

use velodrome_commands::file::with_checksum;
use velodrome_protocol::command::{Command, NewId, StreamCommand};
use velodrome_protocol::resp::{Args, ArgumentBuffer};

/// Whether a command changes nothing that Velodrome stores. BITCONVERT only makes a string a Roaring bitmap.
pub(super) fn has_no_effect(args: Args<'_>) -> bool {
    args.get(0).eq_ignore_ascii_case(b"BITCONVERT")
        || is_slot_assignment(args)
        || is_repeated_message(args)
}

/// Valkey replicates CLUSTER SETSLOT, and runs it only once its replicas, an import among them, have acknowledged it.
fn is_slot_assignment(args: Args<'_>) -> bool {
    args.len() > 1
        && args.get(0).eq_ignore_ascii_case(b"CLUSTER")
        && args.get(1).eq_ignore_ascii_case(b"SETSLOT")
}

/// Whether this is an idempotent XADD that added nothing. Redis propagates it unchanged, whereas one that added an
/// entry has its ID. It must not run: the target may have forgotten the message, or never have seen it.
fn is_repeated_message(args: Args<'_>) -> bool {
    args.get(0).eq_ignore_ascii_case(b"XADD")
        && matches!(
            Command::decode(args),
            Ok(Command::Stream {
                command: StreamCommand::Add { message: Some(_), id: NewId::Auto, .. },
                ..
            })
        )
}

/// A primary's command as a client may send it; `None` if it may as it is.
///
/// In XADD and XTRIM, a primary turns `~` into the exact threshold that it has reached, but leaves the LIMIT in. It
/// also gives an idempotent message its ID. Its replicas accept both, and from a client they are syntax errors.
pub(super) fn as_client_request(args: Args<'_>) -> Option<ArgumentBuffer> {
    let is = |at: usize, words: &[&str]| {
        at < args.len()
            && words.iter().any(|word| args.get(at).eq_ignore_ascii_case(word.as_bytes()))
    };
    // The BITOP whose result is a Roaring bitmap.
    if is(0, &["BITROAROP"]) {
        return Some(with_argument(args, 0, b"BITOP"));
    }
    if is(0, &["RESTORE"]) && args.len() > 3 {
        return with_checksum(args.get(3)).map(|payload| with_argument(args, 3, &payload));
    }
    if !is(0, &["XADD", "XTRIM"]) {
        return None;
    }
    let (mut at, mut dropped, mut is_idempotent) = (2, Vec::new(), false);
    loop {
        is_idempotent |= is(at, &["IDMP", "IDMPAUTO"]);
        at += match () {
            () if is(at, &["LIMIT"]) => {
                dropped.extend([at, at + 1]);
                2
            }
            () if is(at, &["MAXLEN", "MINID"]) && is(at + 1, &["="]) || is(at, &["IDMP"]) => 3,
            () if is(at, &["IDMPAUTO"]) => 2,
            () if is(at, &["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"]) => 1,
            () => break,
        };
    }
    (is_idempotent || !dropped.is_empty()).then(|| {
        let mut kept: Vec<&[u8]> = (0..args.len())
            .filter(|at| dropped.binary_search(at).is_err())
            .map(|at| args.get(at))
            .collect();
        if is_idempotent {
            kept.insert(2, b"REPLAYED");
        }
        let mut request = ArgumentBuffer::default();
        request.push(kept.into_iter());
        request
    })
}

fn with_argument(args: Args<'_>, at: usize, argument: &[u8]) -> ArgumentBuffer {
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[at] = argument;
    let mut request = ArgumentBuffer::default();
    request.push(words.into_iter());
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_a_primary_become_those_of_a_client() {
        for (line, expected) in [
            ("XTRIM s MINID = 5-0 limit 9", Some("XTRIM s MINID = 5-0")),
            (
                "xadd s NOMKSTREAM LIMIT 9 MAXLEN = 5 1-1 LIMIT 2",
                Some("xadd s NOMKSTREAM MAXLEN = 5 1-1 LIMIT 2"),
            ),
            (
                "XADD LIMIT IDMP LIMIT LIMIT 1-1 LIMIT 2",
                Some("XADD LIMIT REPLAYED IDMP LIMIT LIMIT 1-1 LIMIT 2"),
            ),
            ("BITROAROP OR a b c", Some("BITOP OR a b c")),
            ("SORT s LIMIT 0 1", None),
            ("XADD", None),
        ] {
            let mut request = ArgumentBuffer::default();
            request.push(line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
            let found = as_client_request(request.all())
                .map(|it| it.all().iter().collect::<Vec<_>>().join(&b' '));
            assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{line}");
        }
    }
}
