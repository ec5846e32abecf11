//! LCS: the longest common subsequence of two values.
//!
//! ```text
//! b      a x b c y        Row i compares the first i bytes of `a` with `b`. It has one bit
//! row 0  1 1 1 1 1        for each byte of `b`. A clear bit means that this byte makes the
//! row 1  0 1 1 1 1   a    subsequence longer.
//! row 2  0 1 0 1 1   ab
//! ```
//!
//! One addition and a few word operations compute the next row, 64 bytes of `b` at a time. If
//! several common subsequences have the same length, the reply must be the one that Redis chooses.

use velodrome_protocol::command::{Keys, Lcs, LcsReply};
use velodrome_protocol::resp::Encoder;

use crate::limits::{LCS_CELLS_MAX, LCS_LEN_BYTES_MAX};
use crate::{Action, Failure, Keyspace, Operation};

const TOO_LONG: &str = "ERR String too long for LCS";
const TOO_LARGE: &str =
    "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";

/// LCS.
pub(crate) async fn run(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    lcs: &Lcs,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (db, keys) = (keyspace.db(), [keys.key(0), keys.key(1)]);
    // The lengths come first, so that a value that is too long is not decompressed or copied.
    for len in
        keyspace.apply_all(keys.map(|key| Operation::new(db, key, Action::StringLen))).await?
    {
        if len.into_number()? > LCS_LEN_BYTES_MAX as u64 {
            return Err(TOO_LONG.into());
        }
    }
    let [a, b] = keyspace.apply_all(keys.map(|key| Operation::new(db, key, Action::Get))).await?;
    let (a, b) = (a.into_element()?.unwrap_or_default(), b.into_element()?.unwrap_or_default());
    // Keys on different nodes are not locked, so a value may have grown.
    if a.len().max(b.len()) > LCS_LEN_BYTES_MAX {
        return Err(TOO_LONG.into());
    }
    if (a.len() + 1) * (b.len() + 1) > LCS_CELLS_MAX {
        return Err(TOO_LARGE.into());
    }
    write_reply(&a, &b, lcs, out);
    Ok(())
}

/// Replies with the LCS of two values.
fn write_reply(a: &[u8], b: &[u8], lcs: &Lcs, out: &mut Encoder<'_>) {
    let rows = Rows::of(a, b, lcs.reply != LcsReply::Len);
    match lcs.reply {
        LcsReply::Len => out.integer(rows.common_len() as i64),
        LcsReply::Text => {
            let mut text = Vec::with_capacity(rows.common_len());
            rows.matches(a, b).iter().rev().for_each(|it| text.extend(&a[it.a..it.a + it.len]));
            out.bulk(&text);
        }
        LcsReply::Matches => {
            let mut matches = rows.matches(a, b);
            matches.retain(|it| it.len as u64 >= lcs.match_len_min);
            out.map(2);
            out.field("matches").array(matches.len());
            for Match { a, b, len } in matches {
                out.array(2 + usize::from(lcs.with_match_len));
                for start in [a, b] {
                    out.array(2);
                    out.integer(start as i64);
                    out.integer((start + len - 1) as i64);
                }
                if lcs.with_match_len {
                    out.integer(len as i64);
                }
            }
            out.field("len").integer(rows.common_len() as i64);
        }
    }
}

/// A run of bytes that is the same in both values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Match {
    /// Where the run begins in each value.
    a: usize,
    b: usize,
    len: usize,
}

/// All rows of the table above, or only the last one.
struct Rows {
    words: usize,
    bits: Vec<u64>,
}

impl Rows {
    /// Computes the bit-parallel LCS table of `a` and `b`. Keeps every row if `all`, for
    /// backtracking; otherwise only the last, which gives the length.
    fn of(a: &[u8], b: &[u8], all: bool) -> Self {
        let words = b.len().div_ceil(64);
        let masks = MatchMasks::of(a, b, words);
        let mut bits = vec![u64::MAX; words];
        bits.reserve_exact(if all { a.len() * words } else { 0 });
        let mut from = 0;
        for byte in a {
            if all {
                bits.extend_from_within(from..);
                from += words;
            }
            masks.advance(*byte, &mut bits[from..]);
        }
        Self { words, bits }
    }

    /// The length of the common subsequence.
    fn common_len(&self) -> usize {
        let last = &self.bits[self.bits.len() - self.words..];
        last.iter().map(|word| word.count_zeros() as usize).sum()
    }

    fn row(&self, i: usize) -> &[u64] {
        &self.bits[i * self.words..][..self.words]
    }

    /// Whether the LCS of `a[..i]` and `b[..j]` is longer than that of `a[..i]` and `b[..j-1]`.
    fn grows_with_b(&self, i: usize, j: usize) -> bool {
        self.row(i)[(j - 1) / 64] >> ((j - 1) % 64) & 1 == 0
    }

    /// Whether the LCS of `a[..i]` and `b[..j]` is longer than that of `a[..i-1]` and `b[..j]`. The
    /// last bit in which the two rows differ decides.
    fn grows_with_a(&self, i: usize, j: usize) -> bool {
        let (row, before) = (self.row(i), self.row(i - 1));
        let last = (j - 1) / 64;
        let mut mask = u64::MAX >> (63 - (j - 1) % 64);
        for word in (0..=last).rev() {
            let differ = (row[word] ^ before[word]) & mask;
            if differ != 0 {
                return row[word] >> differ.ilog2() & 1 == 0;
            }
            mask = u64::MAX;
        }
        false
    }

    /// The matching runs of the subsequence, last one first.
    fn matches(&self, a: &[u8], b: &[u8]) -> Vec<Match> {
        let (mut i, mut j) = (a.len(), b.len());
        let mut matches = Vec::new();
        while i > 0 && j > 0 {
            let same = a[..i].iter().rev().zip(b[..j].iter().rev());
            let len = same.take_while(|(a, b)| a == b).count();
            if len > 0 {
                (i, j) = (i - len, j - len);
                matches.push(Match { a: i, b: j, len });
            } else if self.grows_with_b(i, j) && !self.grows_with_a(i, j) {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        matches
    }
}

/// A bit set for each byte value: its positions in `b`.
struct MatchMasks {
    words: usize,
    bits: Vec<u64>,
    /// Where the positions of each byte value begin; `None` if the value does not occur in `a`.
    offsets: [Option<usize>; 256],
}

impl MatchMasks {
    fn of(a: &[u8], b: &[u8], words: usize) -> Self {
        let (mut offsets, mut len) = ([None; 256], 0);
        for byte in a {
            offsets[usize::from(*byte)].get_or_insert_with(|| {
                len += words;
                len - words
            });
        }
        let mut bits = vec![0; len];
        for (j, byte) in b.iter().enumerate() {
            if let Some(first) = offsets[usize::from(*byte)] {
                bits[first + j / 64] |= 1 << (j % 64);
            }
        }
        Self { words, bits, offsets }
    }

    /// Computes the next row from the row before it. Each match moves the next clear bit on its
    /// right to the position of the match. The carry of an addition finds that bit.
    fn advance(&self, byte: u8, row: &mut [u64]) {
        let Some(first) = self.offsets[usize::from(byte)] else { return };
        let mut carry = false;
        for (word, masks) in row.iter_mut().zip(&self.bits[first..first + self.words]) {
            let (sum, overflowed) = word.overflowing_add(*word & masks);
            let (sum, overflowed_again) = sum.overflowing_add(carry.into());
            carry = overflowed || overflowed_again;
            *word = sum | (*word & !masks);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::test_client::{TestClient, check};

    #[test]
    fn lcs_returns_subsequence_length_and_matches() {
        let both = "*2 *2 :4 :7 *2 :5 :8";
        check(&[
            ("MSET a ohmytext b mynewtext", "+OK"),
            ("LCS a b", "$6 mytext"),
            ("LCS a b LEN", ":6"),
            ("LCS a b IDX", &format!("*4 $7 matches *2 {both} *2 *2 :2 :3 *2 :0 :1 $3 len :6")),
            (
                "LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN",
                "*4 $7 matches *1 *3 *2 :4 :7 *2 :5 :8 :4 $3 len :6",
            ),
            ("LCS a none", "$0 "),
            ("LCS none a LEN", ":0"),
            ("LCS none none IDX", "*4 $7 matches *0 $3 len :0"),
            ("LCS a a", "$8 ohmytext"),
        ]);
    }

    #[test]
    fn oversized_inputs_are_rejected() {
        let mut client = TestClient::new();
        let (long, longer) = ("x".repeat(11_585), "y".repeat(LCS_LEN_BYTES_MAX + 1));
        client.check(&[
            (&format!("SET a {long}"), "+OK"),
            (&format!("SET b {}", &long[2..]), "+OK"),
            ("LCS a a", &format!("-{TOO_LARGE}")),
            ("LCS a b LEN", ":11583"),
            (&format!("SET long {longer}"), "+OK"),
            ("LCS none long", &format!("-{TOO_LONG}")),
            ("SETRANGE long 0 \"\"", &format!(":{}", longer.len())),
        ]);
    }

    /// The textbook dynamic programming table, backtracked in the order that Redis uses.
    fn naive(a: &[u8], b: &[u8]) -> (usize, Vec<Match>) {
        let mut lens = vec![vec![0; b.len() + 1]; a.len() + 1];
        for (i, of_a) in a.iter().enumerate() {
            for (j, of_b) in b.iter().enumerate() {
                lens[i + 1][j + 1] =
                    if of_a == of_b { lens[i][j] + 1 } else { lens[i][j + 1].max(lens[i + 1][j]) };
            }
        }
        let (mut i, mut j, mut matches) = (a.len(), b.len(), Vec::<Match>::new());
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                (i, j) = (i - 1, j - 1);
                match matches.last_mut() {
                    Some(last) if (last.a, last.b) == (i + 1, j + 1) => {
                        *last = Match { a: i, b: j, len: last.len + 1 };
                    }
                    _ => matches.push(Match { a: i, b: j, len: 1 }),
                }
            } else if lens[i - 1][j] > lens[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        (lens[a.len()][b.len()], matches)
    }

    #[test]
    fn random_inputs_match_the_textbook_algorithm() {
        let mut rng = SmallRng::seed_from_u64(5);
        for round in 0..3000 {
            let letters = [2, 4, 30][round % 3];
            let mut text = |len_max| {
                let len = rng.random_range(0..=len_max);
                (0..len).map(|_| rng.random_range(0..letters)).collect::<Vec<u8>>()
            };
            let (a, b) = (text([10, 200][round % 2]), text([10, 70, 200][round / 7 % 3]));
            let (len, matches) = naive(&a, &b);
            let rows = Rows::of(&a, &b, true);
            assert_eq!((rows.common_len(), rows.matches(&a, &b)), (len, matches), "{a:?} {b:?}");
            assert_eq!(Rows::of(&a, &b, false).common_len(), len);
        }
    }
}
