//! Commands as a primary writes them to its replication stream and its append-only file.

use velodrome_protocol::command::{Command, NewId, StreamCommand};
use velodrome_protocol::resp::{Args, ArgumentBuffer};

/// Whether this is an idempotent XADD that added nothing. Redis propagates it unchanged, whereas one that added an
/// entry has its ID. It must not run: the target may have forgotten the message, or never have seen it.
pub(super) fn is_repeated_message(args: Args<'_>) -> bool {
    args.get(0).eq_ignore_ascii_case(b"XADD")
        && matches!(
            Command::decode(args),
            Ok(Command::Stream {
                command: StreamCommand::Add { message: Some(_), id: NewId::Auto, .. },
                ..
            })
        )
}

/// An XADD or XTRIM without its LIMIT; `None` if it has none. A primary turns `~` into the exact threshold that it has
/// reached, but leaves the LIMIT in. Its replicas ignore that, and from a client it is a syntax error.
pub(super) fn without_trim_limit(args: Args<'_>) -> Option<ArgumentBuffer> {
    let is = |at: usize, words: &[&str]| {
        at < args.len()
            && words.iter().any(|word| args.get(at).eq_ignore_ascii_case(word.as_bytes()))
    };
    if !is(0, &["XADD", "XTRIM"]) {
        return None;
    }
    let (mut at, mut dropped) = (2, Vec::new());
    loop {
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
    (!dropped.is_empty()).then(|| {
        let kept: Vec<&[u8]> = (0..args.len())
            .filter(|at| dropped.binary_search(at).is_err())
            .map(|at| args.get(at))
            .collect();
        let mut request = ArgumentBuffer::default();
        request.push(kept.into_iter());
        request
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_limit_option_is_dropped() {
        for (line, expected) in [
            ("XTRIM s MINID = 5-0 limit 9", Some("XTRIM s MINID = 5-0")),
            (
                "xadd s NOMKSTREAM LIMIT 9 MAXLEN = 5 1-1 LIMIT 2",
                Some("xadd s NOMKSTREAM MAXLEN = 5 1-1 LIMIT 2"),
            ),
            ("XADD LIMIT IDMP LIMIT LIMIT 1-1 LIMIT 2", None),
            ("SORT s LIMIT 0 1", None),
            ("XADD", None),
        ] {
            let mut request = ArgumentBuffer::default();
            request.push(line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
            let found = without_trim_limit(request.all())
                .map(|it| it.all().iter().collect::<Vec<_>>().join(&b' '));
            assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{line}");
        }
    }
}
