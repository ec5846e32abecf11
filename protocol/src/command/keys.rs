//! Key extraction: finds the keys among a command's arguments.

use super::flags::NO_MANDATORY_KEYS;
use super::spec::{FindKeys, KeySpec, Spec};
use super::tokens::is;
use super::{CommandError, find_full};
use crate::resp::{Args, parse_i64};

/// Keys, or alternating keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys<'a> {
    args: Args<'a>,
    layout: KeyLayout,
}

/// How the keys are laid out in the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyLayout {
    Plain,
    WithValues,
    WithTwoValues,
    /// `destination numkeys key…`
    DestinationThenCounted,
    /// `source … destination`. The destination has index 0.
    DestinationLast,
}

impl<'a> Keys<'a> {
    /// Every argument is a key.
    #[must_use]
    pub fn plain(args: Args<'a>) -> Self {
        Self { args, layout: KeyLayout::Plain }
    }

    /// The layout `destination numkeys key…`.
    ///
    /// # Panics
    /// If `numkeys` is missing.
    #[must_use]
    pub fn destination_then_counted(args: Args<'a>) -> Self {
        assert!(args.len() > 1, "decoding checks that numkeys is present");
        Self { args, layout: KeyLayout::DestinationThenCounted }
    }

    /// The layout `source … destination`. The destination has index 0.
    ///
    /// # Panics
    /// If there are fewer than two arguments.
    #[must_use]
    pub fn destination_last(args: Args<'a>) -> Self {
        assert!(args.len() > 1, "decoding has found both keys");
        Self { args, layout: KeyLayout::DestinationLast }
    }

    /// Alternating keys and values.
    ///
    /// # Panics
    /// If the last key has no value.
    #[must_use]
    pub fn with_values(args: Args<'a>) -> Self {
        assert!(args.len().is_multiple_of(2), "decoding checks that every key has a value");
        Self { args, layout: KeyLayout::WithValues }
    }

    /// Each key is followed by this many values: 0, 1 or 2.
    pub(super) fn with_values_each(args: Args<'a>, values: usize) -> Self {
        let layouts = [KeyLayout::Plain, KeyLayout::WithValues, KeyLayout::WithTwoValues];
        Self { args, layout: layouts[values] }
    }

    /// Number of keys.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        match self.layout {
            KeyLayout::Plain => self.args.len(),
            KeyLayout::WithValues => self.args.len() / 2,
            KeyLayout::WithTwoValues => self.args.len() / 3,
            KeyLayout::DestinationThenCounted => self.args.len() - 1,
            KeyLayout::DestinationLast => 2,
        }
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.args.is_empty()
    }

    /// The key at `index`.
    ///
    /// # Panics
    /// If `index` is out of bounds.
    #[inline]
    #[must_use]
    pub fn key(&self, index: usize) -> &'a [u8] {
        self.args.get(match self.layout {
            KeyLayout::Plain => index,
            KeyLayout::WithValues => index * 2,
            KeyLayout::WithTwoValues => index * 3,
            KeyLayout::DestinationThenCounted => index + usize::from(index > 0),
            KeyLayout::DestinationLast if index == 0 => self.args.len() - 1,
            KeyLayout::DestinationLast => index - 1,
        })
    }

    /// The value paired with the key at `index`, if the layout has values.
    ///
    /// # Panics
    /// If the layout has values and `index` is out of bounds.
    #[inline]
    #[must_use]
    pub fn value(&self, index: usize) -> Option<&'a [u8]> {
        (self.layout == KeyLayout::WithValues).then(|| self.args.get(index * 2 + 1))
    }

    /// Each key followed by its values, for layouts without a destination.
    pub fn entries(&self) -> impl Iterator<Item = Args<'a>> + use<'a> {
        let (args, width) = (self.args, self.args.len() / self.len().max(1));
        (0..self.len()).map(move |index| args.range(index * width..(index + 1) * width))
    }

    /// The keys in index order, each with its value if the layout has values.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone + use<'a> {
        let keys = *self;
        (0..keys.len()).map(move |index| (keys.key(index), keys.value(index)))
    }
}

/// The keys of `request`, each with the flags of its key specification. The result is empty only
/// for commands whose keys are optional.
///
/// # Errors
/// If the command is unknown or takes no keys, the arity is wrong, or keys are missing.
pub fn keys_of<'a>(
    request: Args<'a>,
) -> Result<impl Iterator<Item = (&'a [u8], &'static [&'static str])> + Clone, CommandError> {
    let spec = spec_of(request).ok_or(CommandError::Static("ERR Invalid command specified"))?;
    if spec.keys.iter().all(|keys| keys.flags.contains(&"not_key")) {
        return Err(CommandError::Static("ERR The command has no key arguments"));
    }
    if !spec.accepts_arity(request.len()) {
        return Err(CommandError::Static("ERR Invalid number of arguments specified for command"));
    }
    let keys = spec.keys_in(request);
    let is_missing =
        |keys: &KeySpec| !keys.is_optional() && indices_of(keys, request).next().is_none();
    let any_missing = spec.keys.iter().any(is_missing);
    if any_missing && !spec.flags.contains(NO_MANDATORY_KEYS) {
        return Err(CommandError::Static("ERR Invalid arguments specified for command"));
    }
    Ok(keys.filter(|(_, flags)| !is_pattern(flags)))
}

impl Spec {
    /// The keys of `request`, each with the flags of its key specification. The arity must have
    /// been checked.
    pub fn keys_in<'a>(
        &'static self,
        request: Args<'a>,
    ) -> impl Iterator<Item = (&'a [u8], &'static [&'static str])> + Clone {
        self.keys.iter().flat_map(move |keys| {
            let flags = flags_of(self, keys.flags, request);
            indices_of(keys, request).map(move |at| (request.get(at), flags))
        })
    }
}

/// Whether these flags mark a SORT pattern, which expands to keys that depend on the data.
#[must_use]
pub fn is_pattern(flags: &[&str]) -> bool {
    flags.contains(&"incomplete") && flags.contains(&"access")
}

/// The argument indices of the keys that one key specification finds in `request`.
fn indices_of<'a>(
    keys: &KeySpec,
    request: Args<'a>,
) -> impl Iterator<Item = usize> + Clone + use<'a> {
    let keywords = keys.find.keywords();
    let (begin, len) = (keys.begin, request.len());
    let is_sort_key = !keywords.is_empty() && keys.flags.contains(&"incomplete");
    let (indices, step) = match keys.find {
        FindKeys::One => (begin..begin + 1, 1),
        FindKeys::Two => (begin..begin + 2, 1),
        FindKeys::ToEnd { step } => (begin..len, step),
        FindKeys::AllButLast => (begin..len - 1, 1),
        // If STORE is repeated, SORT writes only the last destination.
        FindKeys::AfterKeyword { .. } if is_sort_key && !is_pattern(keys.flags) => {
            let mut is_option = sort_options();
            let is_store = |at: &usize| is_option(request, *at) && is(request.get(*at), "STORE");
            let last = (begin..len - 1).filter(is_store).last();
            (last.map_or(0..0, |at| at + 1..at + 2), 1)
        }
        FindKeys::AfterKeyword { .. } => (begin + 1..len.max(begin + 1), 1),
        FindKeys::Streams => {
            let is_keyword = |at: &usize| request.get(*at).eq_ignore_ascii_case(b"STREAMS");
            let first = (begin..len).find(is_keyword).map_or(len, |at| at + 1);
            (first..first + (len - first) / 2, 1)
        }
        FindKeys::Counted { step } => {
            let count = parse_i64(request.get(begin)).and_then(|count| usize::try_from(count).ok());
            let (first, len_max) = (begin + 1, len - begin - 1);
            // A `numkeys` that exceeds the number of arguments yields no keys.
            let count = count.filter(|count| *count <= len_max / step).unwrap_or(0);
            (first..first + count * step, step)
        }
    };
    let mut is_option = sort_options();
    let follows_keyword = move |at: &usize| {
        keywords.is_empty()
            || (!is_sort_key || is_option(request, at - 1))
                && keywords.iter().any(|token| is(request.get(at - 1), token))
    };
    indices.step_by(step).filter(follows_keyword)
}

/// Returns a predicate that distinguishes SORT's option names from their values. It must be called
/// with ascending indices.
fn sort_options() -> impl FnMut(Args<'_>, usize) -> bool + Clone {
    let mut next_option = 0;
    move |request, at| {
        if at < next_option {
            return false;
        }
        let values = match request.get(at) {
            token if is(token, "LIMIT") => 2,
            token => usize::from(["BY", "GET", "STORE"].iter().any(|option| is(token, option))),
        };
        next_option = at + 1 + values;
        true
    }
}

fn spec_of(request: Args<'_>) -> Option<&'static Spec> {
    let spec = find_full(request.try_get(0)?)?;
    match request.try_get(1) {
        Some(token) if !spec.subcommands.is_empty() => spec.subcommand(token),
        _ => Some(spec),
    }
}

/// Narrows the key flags to what this particular request does. The request need not be valid.
fn flags_of(
    spec: &Spec,
    flags: &'static [&'static str],
    request: Args<'_>,
) -> &'static [&'static str] {
    match flags {
        // Once the key has been located, the specification is no longer incomplete.
        [found @ .., "incomplete"] if !is_pattern(flags) => return found,
        _ if !flags.contains(&"variable_flags") => return flags,
        _ => {}
    }
    let has_option = |options: &[&str]| {
        request.iter().skip(3).any(|token| options.iter().any(|it| is(token, it)))
    };
    match spec.name {
        "set" if has_option(&["GET"]) => &["RW", "access", "update"],
        "set" if has_option(&["IFEQ", "IFNE", "IFDEQ", "IFDNE", "IFVERSION"]) => &["RW", "update"],
        "set" => &["OW", "update"],
        "delex" if request.len() == 2 => &["RM", "delete"],
        "delex" => &["RW", "delete"],
        "bitfield" if is_read_only_bitfield(request.iter().skip(2)) => &["RO", "access"],
        _ => &["RW", "access", "update"],
    }
}

/// Whether a BITFIELD request consists only of well-formed GET and OVERFLOW operations.
fn is_read_only_bitfield<'a>(mut tokens: impl Iterator<Item = &'a [u8]>) -> bool {
    while let Some(token) = tokens.next() {
        let arguments = match token {
            token if token.eq_ignore_ascii_case(b"GET") => 2,
            token if token.eq_ignore_ascii_case(b"OVERFLOW") => 1,
            _ => return false,
        };
        if tokens.by_ref().take(arguments).count() < arguments {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Span;

    #[test]
    fn keys_and_values_are_found_in_every_argument_layout() {
        let spans = [0, 1, 2, 3].map(|start| Span::of_request(start, 1));
        let args = Args::new(b"abcd", &spans);
        let keys = Keys::plain(args);
        assert_eq!((keys.len(), keys.key(3), keys.value(3)), (4, &b"d"[..], None));
        let pairs = Keys::with_values(args);
        assert_eq!((pairs.len(), pairs.key(1), pairs.value(1)), (2, &b"c"[..], Some(&b"d"[..])));
        let keys = Keys::destination_then_counted(args);
        assert_eq!((keys.len(), keys.key(0), keys.key(1)), (3, &b"a"[..], &b"c"[..]));
        assert!(keys.iter().map(|(key, _)| key).eq([b"a", b"c", b"d"]));
        let keys = Keys::destination_last(args);
        assert_eq!((keys.len(), keys.key(0), keys.key(1)), (2, &b"d"[..], &b"a"[..]));
        assert!(keys.iter().map(|(key, _)| key).eq([b"d", b"a"]));
        let both: Vec<_> = pairs.iter().collect();
        assert_eq!(both, [(&b"a"[..], Some(&b"b"[..])), (b"c", Some(b"d"))]);
    }
}
