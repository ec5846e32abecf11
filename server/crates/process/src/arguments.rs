//! Keeps the secrets on the command line out of the process list.
//!
//! The kernel shows every user of the host the strings to which `argv` pointed at the start. Before
//! `main`, `argv` is pointed at copies, and the secrets in the originals are overwritten. So
//! `std::env::args` still has them, for a node and for every subcommand.

#![expect(unsafe_code, reason = "the standard library gives no access to the original arguments")]

use std::ffi::{CStr, c_char, c_int};
use std::ops::Range;

/// Flags whose value is a secret, Redis's included. So is the password in any URL.
const SECRET_FLAGS: [&str; 7] = [
    "requirepass",
    "cluster-secret",
    "password",
    "masterauth",
    "primaryauth",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

/// Only glibc passes the arguments to such functions.
#[cfg(target_env = "gnu")]
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: unsafe extern "C" fn(c_int, *mut *mut c_char) = hide_secrets;

/// # Safety
/// `argv` must have `count` writable C strings, which no other thread uses.
#[cfg_attr(not(target_env = "gnu"), expect(dead_code))]
unsafe extern "C" fn hide_secrets(count: c_int, argv: *mut *mut c_char) {
    // SAFETY: the caller guarantees that many pointers.
    let pointers = unsafe { std::slice::from_raw_parts_mut(argv, count as usize) };
    // SAFETY: and that each is a C string.
    let copies: Vec<_> =
        pointers.iter().map(|it| unsafe { CStr::from_ptr(*it) }.to_owned()).collect();
    let words: Vec<&[u8]> = copies.iter().map(|it| it.as_bytes()).collect();
    for (index, range) in secrets(&words) {
        let original = std::mem::replace(&mut pointers[index], copies[index].clone().into_raw());
        // SAFETY: the range is within the string, which is writable and no longer referenced.
        unsafe { original.add(range.start).write_bytes(b'*', range.len()) };
    }
}

/// The arguments that contain a secret, each with its position.
fn secrets(words: &[&[u8]]) -> Vec<(usize, Range<usize>)> {
    let is_secret_flag = |word: &[u8]| {
        let name = word.strip_prefix(b"--").or(word.strip_prefix(b"-"));
        name.is_some_and(|name| {
            SECRET_FLAGS.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
        })
    };
    let range_in = |index: usize| {
        let word = words[index];
        match word.iter().position(|byte| b"= ".contains(byte)) {
            _ if is_secret_flag(words[index - 1]) => Some(0..word.len()),
            Some(end) if is_secret_flag(&word[..end]) => Some(end + 1..word.len()),
            _ => {
                // With the user: some URLs have a token in its place. A password may contain `@`.
                let start = word.windows(3).position(|it| it == b"://")? + 3;
                Some(start..start + word[start..].iter().rposition(|byte| *byte == b'@')?)
            }
        }
    };
    (1..words.len()).filter_map(|index| Some((index, range_in(index)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_secret_flags_and_credentials_in_urls_are_found() {
        for (line, expected) in [
            ("v --requirepass a=b --port 1", "v --requirepass *** --port 1"),
            ("v local -requirepass=ab --requirepass", "v local -requirepass=** --requirepass"),
            ("v redis.conf --MasterAuth ab", "v redis.conf --MasterAuth **"),
            ("v data import redis://u:p@/w@host/0", "v data import redis://******@host/0"),
            (
                "v --peers=http://a:1 --password-file f a@b://",
                "v --peers=http://a:1 --password-file f a@b://",
            ),
        ] {
            let mut shown: Vec<String> = line.split(' ').map(str::to_owned).collect();
            for (index, range) in secrets(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()) {
                shown[index].replace_range(range.clone(), &"*".repeat(range.len()));
            }
            assert_eq!(shown.join(" "), expected);
        }
    }
}
