//! Limits the size of one command's reply or intermediate result.
//!
//! A command that handles each stored element once needs no budget: its key bounds it, so any
//! stored value can be read in full. A command whose arguments can multiply stored data (a negative
//! count, a repeated key, field or ID, a pattern, a compressed payload) charges a [`Budget`] before
//! it allocates, and before it changes anything.

use std::fmt;

use velodrome_protocol::resp::Encoder;

use crate::Failure;
use crate::limits::{ELEMENT_OVERHEAD_BYTES, RESULT_BYTES_MAX, RESULT_BYTES_MIN};

/// How the text of [`OverBudget`] begins.
pub(crate) const OVER_BUDGET: &str = "ERR the reply or an intermediate result would exceed";

/// How many more bytes a reply or an intermediate result may have.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    bytes_max: u32,
    used_bytes: u32,
}

/// A reply or an intermediate result would exceed its [`Budget`]. Displays as the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverBudget {
    bytes_max: u32,
}

/// The size of a node's budgets.
#[derive(Clone, Copy, Debug)]
pub struct ResultLimit {
    // Fits into the padding of `ExecContext`, which every command copies.
    bytes: u32,
}

impl ResultLimit {
    /// The limit for a node with this `--max-memory` and `--client-memory-max`.
    #[must_use]
    pub fn for_node(memory_bytes: u64, client_memory_bytes: u64) -> Self {
        let bytes = (memory_bytes / 2).max(client_memory_bytes);
        Self { bytes: bytes.clamp(RESULT_BYTES_MIN.into(), RESULT_BYTES_MAX.into()) as u32 }
    }

    /// The budget of one reply or intermediate result.
    #[must_use]
    pub fn budget(self) -> Budget {
        Budget::new(self.bytes)
    }

    /// The budget of a value that is to be stored, which may fill the node.
    pub(crate) fn value_budget(self) -> Budget {
        Budget::new(2 * self.bytes)
    }
}

impl Default for ResultLimit {
    fn default() -> Self {
        Self { bytes: RESULT_BYTES_MAX }
    }
}

impl Budget {
    pub(crate) const fn new(bytes_max: u32) -> Self {
        Self { bytes_max, used_bytes: 0 }
    }

    /// Checks that this many more bytes would fit, without charging them.
    ///
    /// # Errors
    /// If they would not.
    pub fn check(&self, bytes: usize) -> Result<(), OverBudget> {
        let fits = bytes <= (self.bytes_max - self.used_bytes) as usize;
        if fits { Ok(()) } else { Err(OverBudget { bytes_max: self.bytes_max }) }
    }

    /// Charges this many bytes.
    ///
    /// # Errors
    /// If they do not fit; nothing is charged then.
    pub fn charge(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.check(bytes)?;
        self.used_bytes += bytes as u32;
        Ok(())
    }

    /// The bytes charged so far.
    pub(crate) fn used_bytes(self) -> u32 {
        self.used_bytes
    }

    /// Charges `count` elements of `len` bytes each.
    pub(crate) fn charge_each(&mut self, count: u64, len: usize) -> Result<(), OverBudget> {
        self.charge(usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(len))
    }

    /// Charges elements of these lengths. Even empty ones cost memory and time.
    pub(crate) fn charge_elements(
        &mut self,
        lens: impl IntoIterator<Item = usize>,
    ) -> Result<(), OverBudget> {
        lens.into_iter().try_for_each(|len| self.charge(len + ELEMENT_OVERHEAD_BYTES))
    }
}

impl OverBudget {
    /// Writes the error reply.
    #[cold]
    pub fn write(self, out: &mut Encoder<'_>) {
        out.error(&self.to_string());
    }
}

impl From<OverBudget> for Failure {
    #[cold]
    fn from(over: OverBudget) -> Self {
        over.to_string().into()
    }
}

impl fmt::Display for OverBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{OVER_BUDGET} {} bytes: ask for less at a time", self.bytes_max)?;
        match self.bytes_max < RESULT_BYTES_MAX {
            true => f.write_str(", or raise maxmemory"),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_client::TestClient;

    const OVER: &str = "-ERR the reply or an intermediate result would exceed 8388608 bytes: ask \
                        for less at a time, or raise maxmemory";

    /// A client with the smallest limit, and a long element in a key of each type.
    fn client() -> TestClient {
        let mut client = TestClient::new();
        client.ctx.result_limit = ResultLimit::for_node(0, 0);
        let long = "x".repeat(100_000);
        client.check(&[
            (&format!("SET v {long}"), "+OK"),
            (&format!("SET w1 {long}"), "+OK"),
            (&format!("SADD s {long}"), ":1"),
            (&format!("HSET h f {long}"), ":1"),
            (&format!("ZADD z 1 {long}"), ":1"),
            (&format!("XADD x 1-1 f {long}"), "$3 1-1"),
            ("XGROUP CREATE x g 0", "+OK"),
            (&format!("RPUSH l{}", " 1".repeat(100)), ":100"),
        ]);
        client
    }

    #[test]
    fn the_limit_scales_with_node_memory() {
        let mib = |memory: u64, clients: u64| {
            ResultLimit::for_node(memory << 20, clients << 20).bytes >> 20
        };
        assert_eq!([mib(2, 1), mib(64, 64), mib(256, 64), mib(1 << 20, 64)], [8, 64, 128, 512]);
    }

    #[test]
    fn amplifying_requests_are_rejected() {
        let mut client = client();
        for request in [
            "SRANDMEMBER s -9007199254740991".into(),
            "SRANDMEMBER s -100".into(),
            "HRANDFIELD h -9007199254740991".into(),
            "HRANDFIELD h -100 WITHVALUES".into(),
            "ZRANDMEMBER z -9007199254740991".into(),
            "ZRANDMEMBER z -100".into(),
            format!("MGET{}", " v".repeat(100)),
            format!("HMGET h{}", " f".repeat(100)),
            format!("HGETEX h EX 5 FIELDS 100{}", " f".repeat(100)),
            format!("ZUNIONSTORE v 100{}", " z".repeat(100)),
            format!("XREAD STREAMS{}{}", " x".repeat(100), " 0".repeat(100)),
            format!("XREADGROUP GROUP g c STREAMS{} >{}", " x".repeat(100), " 0".repeat(99)),
            format!("XREADGROUP GROUP g {} STREAMS x >", "c".repeat(3 << 20)),
            format!("XCLAIM x g c 0{} FORCE", " 1-1".repeat(100)),
            format!("XCLAIM x g {} 0{} FORCE JUSTID", "c".repeat(100_000), " 1-1".repeat(100)),
            "SORT l GET w*".into(),
            "SORT l BY w* ALPHA".into(),
            "SORT l GET w* STORE v".into(),
            format!("SORT s ALPHA{}", " GET #".repeat(100)),
            format!("SORT l{}", " GET none".repeat(10_000)),
            format!("SORT l BY *{}", "x".repeat(100_000)),
        ] {
            client.check(&[(&request, OVER)]);
        }
        client.check(&[
            ("HTTL h FIELDS 1 f", "*1 :-1"),
            ("STRLEN v", ":100000"),
            ("XINFO CONSUMERS x g", "*0"),
        ]);
    }

    #[test]
    fn requests_within_the_budget_succeed() {
        let mut client = client();
        for (request, start) in [
            ("SRANDMEMBER s -80", "*80 $100000 x"),
            ("SRANDMEMBER s 9007199254740991", "*1 $100000 x"),
            ("SRANDMEMBER none -9007199254740991", "*0"),
            ("HRANDFIELD h -100000", "*100000 $1 f"),
            ("ZRANDMEMBER z -80 WITHSCORES", "*160 $100000 x"),
            ("SORT l LIMIT 0 80 GET w*", "*80 $100000 x"),
        ] {
            assert!(client.send(request).starts_with(start), "{request}");
        }
    }

    #[test]
    fn a_key_beyond_the_limit_is_read_whole() {
        let mut client = client();
        let long = "x".repeat(100_000);
        for n in 0..100 {
            client.check(&[(&format!("SADD s {n}{long}"), ":1")]);
        }
        for request in
            ["SMEMBERS s", "SRANDMEMBER s 101", "SUNION s s", "SORT s ALPHA GET #", "SPOP s 101"]
        {
            assert!(client.send(request).starts_with("*101 "), "{request}");
        }
    }
}
