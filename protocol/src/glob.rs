//! Glob patterns for keys and names, as in KEYS, SCAN, CONFIG GET and COMMAND LIST.
//!
//! `*` matches any sequence of bytes, `?` one byte, and `[ab]`, `[a-z]` and `[^a]` one byte of a
//! class. `\` escapes the next byte. An unclosed class extends to the end of the pattern. In `[a-]`
//! the range ends at `]`, so the class is unclosed.
//!
//! The matcher backtracks only to the most recent `*`. A pattern that still exceeds the step limit
//! does not match, because a crafted pattern could otherwise stall a shard.

/// The step limit, in addition to four steps per byte of text.
const STEPS_MAX: usize = 1 << 14;
/// Bytes of a class that count as one step.
const CLASS_BYTES_PER_STEP: usize = 32;

/// Whether `text` matches `pattern`.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    match_pattern(pattern, text, false)
}

/// The bytes with which every text that matches `pattern` begins.
#[must_use]
pub fn literal_prefix(mut pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    loop {
        match pattern {
            [] | [b'*' | b'?' | b'[', ..] => return prefix,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                prefix.push(*byte);
                pattern = rest;
            }
        }
    }
}

/// Whether `text` matches `pattern`, ignoring ASCII case.
#[must_use]
pub fn matches_ignore_case(pattern: &[u8], text: &[u8]) -> bool {
    match_pattern(pattern, text, true)
}

fn match_pattern(pattern: &[u8], text: &[u8], ignore_case: bool) -> bool {
    let (mut at, mut text_pos) = (0, 0);
    // On a mismatch, resume just after the last star, one byte further into the text.
    let mut backtrack = None;
    let mut steps_left = STEPS_MAX + 4 * text.len();
    while steps_left > 0 {
        steps_left -= 1;
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            if at == pattern.len() {
                return true;
            }
            backtrack = Some((at, text_pos));
            continue;
        }
        match text.get(text_pos) {
            None => return at == pattern.len(),
            Some(byte) => {
                // A class is scanned in full for each byte, so a long one costs several steps.
                let end = pattern.len().min(at + (steps_left + 1) * CLASS_BYTES_PER_STEP);
                let (is_match, len) = match_element(&pattern[at..end], *byte, ignore_case);
                let Some(left) = steps_left.checked_sub(len / CLASS_BYTES_PER_STEP) else {
                    return false;
                };
                steps_left = left;
                if is_match {
                    (at, text_pos) = (at + len, text_pos + 1);
                    continue;
                }
            }
        }
        let Some((star, from)) = backtrack else { return false };
        backtrack = Some((star, from + 1));
        (at, text_pos) = (star, from + 1);
    }
    false
}

/// Matches `byte` against the pattern's first element, which is not `*`. Also returns the element's
/// length.
fn match_element(pattern: &[u8], byte: u8, ignore_case: bool) -> (bool, usize) {
    let same = |other: u8| fold(other, ignore_case) == fold(byte, ignore_case);
    match pattern {
        [] => (false, 0),
        [b'?', ..] => (true, 1),
        [b'[', ..] => match_class(pattern, byte, ignore_case),
        [b'\\', escaped, ..] => (same(*escaped), 2),
        [plain, ..] => (same(*plain), 1),
    }
}

/// Matches `byte` against the class at the start of the pattern. Also returns the class's length.
fn match_class(pattern: &[u8], byte: u8, ignore_case: bool) -> (bool, usize) {
    let byte = fold(byte, ignore_case);
    let negated = pattern.get(1) == Some(&b'^');
    let mut at = 1 + usize::from(negated);
    let mut found = false;
    loop {
        match &pattern[at..] {
            [] => break,
            [b'\\', escaped, ..] => {
                found |= fold(*escaped, ignore_case) == byte;
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [first, b'-', last, ..] => {
                let (first, last) = (fold(*first, ignore_case), fold(*last, ignore_case));
                found |= (first.min(last)..=first.max(last)).contains(&byte);
                at += 3;
            }
            [single, ..] => {
                found |= fold(*single, ignore_case) == byte;
                at += 1;
            }
        }
    }
    (found != negated, at)
}

/// Folds `byte` to lower case if case is ignored.
fn fold(byte: u8, ignore_case: bool) -> u8 {
    if ignore_case { byte.to_ascii_lowercase() } else { byte }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("*", "anything", true),
            ("", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h*llo", "hllo", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("h[a-b]llo", "hcllo", false),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("a\\", "a\\", true),
            ("[\\]]", "]", true),
            ("[a\\-z]", "-", true),
            ("[a\\-z]", "b", false),
            ("[abc", "b", true),
            ("[abc", "d", false),
            ("[^]", "a", true),
            ("[", "a", false),
            ("[]", "a", false),
            ("[a-]", "b", false),
            ("[a-]", "a", true),
            ("[a-]", "]", true),
            ("[a-]", "-", false),
            ("*se", "getset", false),
            ("user:*:name", "user:1:2:name", true),
            ("user:*:name", "user:1:names", false),
            ("*a*b*c", "xaybzc", true),
            ("*a*b*c", "xaybzcd", false),
            ("**a**", "bab", true),
            ("a*", "a", true),
            ("a?", "a", false),
            ("A", "a", false),
        ] {
            let found = matches(pattern.as_bytes(), text.as_bytes());
            assert_eq!(found, expected, "{pattern} on {text}");
        }
        assert!(matches_ignore_case(b"Max*[A-C]", b"maxmemoryb"));
        assert!(!matches_ignore_case(b"Max*[A-C]", b"maxmemoryd"));
    }

    #[test]
    fn many_stars_cost_no_more_than_the_product_of_the_lengths() {
        let pattern = b"*a".repeat(500);
        let text = [b"a".repeat(499), vec![b'b'; 5_000]].concat();
        assert!(!matches(&pattern, &text));
    }

    #[test]
    fn a_long_class_is_charged_for_every_attempt() {
        let pattern = [b"*[", &b"b".repeat(100_000)[..], b"]"].concat();
        assert!(matches(&pattern, b"aab"));
        assert!(!matches(&pattern, &[&b"a".repeat(1000)[..], b"b"].concat()));
    }

    #[test]
    fn garbage_never_panics() {
        let mut state = 11_u64;
        for _ in 0..50_000 {
            let mut bytes = [0; 12];
            for byte in &mut bytes {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                *byte = b"*?[]^-\\ab"[(state >> 33) as usize % 9];
            }
            let (pattern, text) = bytes.split_at((state >> 40) as usize % 12);
            let _ = matches(pattern, text);
        }
    }

    #[test]
    fn a_pattern_that_exceeds_the_step_limit_does_not_match() {
        let run = |len: usize| b"a".repeat(len);
        let (pattern, text) =
            ([b"*", &run(100)[..], b"b"].concat(), [&run(200)[..], b"b"].concat());
        assert!(matches(&pattern, &text));
        let text = [&run(3000)[..], b"b"].concat();
        assert!(!matches(&pattern, &text));
    }
}
