//! Compares bytes with what the release before sends and stores. Each line has a type, the bytes of a value, and how
//! they are read, or how that begins. A new variant gets a line of its own. If only a name has changed, the line
//! follows.

use std::any::type_name;

use serde::{Deserialize, Serialize};

/// Checks the lines that begin with `name`, and returns how many there are. `means` tells how a value is read.
pub(crate) fn check<T: Serialize + for<'a> Deserialize<'a>>(
    released: &str,
    name: &str,
    means: impl Fn(&T) -> String,
) -> usize {
    let lines = released.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let check = |line: &str| {
        let (digits, meaning) = line.split_once(' ').expect("bytes and their meaning");
        let digit = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("a byte");
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(digit).collect();
        let (value, rest) = postcard::take_from_bytes::<T>(&bytes)
            .unwrap_or_else(|error| panic!("{} cannot read {line}: {error}", type_name::<T>()));
        let found = means(&value);
        assert!(found.starts_with(meaning), "{digits} was {meaning} and is {found}");
        assert_eq!((postcard::to_stdvec(&value), rest), (Ok(bytes.clone()), &[][..]), "{line}");
    };
    lines.map(check).count()
}
