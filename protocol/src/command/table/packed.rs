//! The rows of packed types, such as Bloom filters. A row only finds the keys: the type parses the
//! other arguments itself.

use crate::command::flags::{Flags, WRITE};
use crate::command::{Command, CommandError, Decoded, Keys};
use crate::resp::Args;

/// A command of a packed type, without its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packed<'a> {
    /// The tag of the type.
    pub tag: u8,
    /// The full name of the command's row.
    pub name: &'static str,
    /// Whether it has the flag `write`.
    pub writes: bool,
    /// The arguments after the key, or those that several keys share.
    pub args: Args<'a>,
}

/// The row of a command: `packed!(TAG, "name", arity, flags)`.
///
/// - Its key is the first argument, or the first after the subcommand if the name has a `|`.
/// - With `values: n, shared: m` it takes several keys. Each is followed by `n` arguments of its own
///   (0 to 2), and `m` arguments for all of them come last. The type only ever sees the same command
///   with one key.
macro_rules! packed {
    ($tag:expr, $name:literal, $arity:expr, $flags:expr) => {
        $crate::command::Spec::new($name, $arity, $flags, |args| {
            Ok($crate::command::table::packed::one_key(($tag, $name, $flags), args))
        })
    };
    ($tag:expr, $name:literal, $arity:expr, $flags:expr, values: $values:expr, shared: $shared:expr) => {
        $crate::command::Spec::new($name, $arity, $flags, |args| {
            $crate::command::table::packed::many_keys(($tag, $name, $flags), $values, $shared, args)
        })
    };
}
pub(super) use packed;

/// The tag, the full name and the flags of a row.
type Row = (u8, &'static str, Flags);

#[inline]
pub(super) fn one_key((tag, name, flags): Row, args: Args<'_>) -> Command<'_> {
    let key_at = 1 + usize::from(name.contains('|'));
    let command = Packed { tag, name, writes: flags.contains(WRITE), args: args.slice(key_at + 1) };
    Command::Packed { key: args.get(key_at), command }
}

pub(super) fn many_keys(row: Row, values: usize, shared: usize, args: Args<'_>) -> Decoded<'_> {
    let ((tag, name, flags), end) = (row, args.len() - shared);
    if !(end - 1).is_multiple_of(values + 1) {
        return Err(CommandError::WrongArity { command: name });
    }
    let keys = Keys::with_values_each(args.range(1..end), values);
    if keys.len() == 1 {
        return Ok(one_key(row, args));
    }
    let command = Packed { tag, name, writes: flags.contains(WRITE), args: args.slice(end) };
    Ok(Command::PackedKeys { keys, command })
}
