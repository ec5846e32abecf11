//! The version of this build.

use std::sync::OnceLock;

/// The release, such as `1.2.3`.
pub const NUMBER: &str = env!("CARGO_PKG_VERSION");

/// Set at run time, so that no library is compiled again for a new commit.
static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit. The binary calls this before anything else.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The abbreviated git commit, or `unknown` if the source did not name one.
#[must_use]
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// The release with its commit, such as `1.2.3 (0123abcd)`.
#[must_use]
pub fn text() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| format!("{NUMBER} ({})", commit()))
}
