//! Finds the git commit that is being compiled.
//!
//! This is a macro because only the target that expands it is compiled again after a commit. A
//! build script would invalidate the server's library too.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// `git archive` replaces this with the commit; see `.gitattributes`.
const ARCHIVED: &str = "$Format:%H$";
/// As many digits as Redis has in `redis_git_sha1`.
const DIGITS: usize = 8;
/// The files of a repository of which one changes whenever `HEAD` moves.
const HEAD_FILES: [&str; 3] = ["HEAD", "logs/HEAD", "reftable/tables.list"];

/// Expands to the abbreviated commit as an `Option<&str>`, which is `None` if the source is neither
/// a clone nor the output of `git archive`. The calling package must be one level below the root.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let (commit, files) = match ARCHIVED.starts_with('$') {
        true => checked_out().unwrap_or_default(),
        false => (ARCHIVED.to_owned(), Vec::new()),
    };
    // Cargo watches included files. Unused constants do not reach the binary.
    let watch = |file: &PathBuf| format!("const _: &[u8] = include_bytes!({file:?});");
    let watches: String = files.iter().map(watch).collect();
    let commit = commit.get(..DIGITS);
    format!("{{ {watches} {commit:?} }}").parse().expect("it is a block")
}

/// The commit of the clone, and the files that change with it.
fn checked_out() -> Option<(String, Vec<PathBuf>)> {
    let package = std::env::var_os("CARGO_MANIFEST_DIR")?;
    let mut git = Command::new("git");
    // Without `--git-dir`, git would find any repository above an unpacked source tree.
    git.arg("--git-dir").arg(Path::new(&package).with_file_name(".git"));
    git.args(["rev-parse", "HEAD"]).args(HEAD_FILES.iter().flat_map(|file| ["--git-path", file]));
    let output = git.output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut lines = text.lines();
    let commit = lines.next()?.to_owned();
    Some((commit, lines.map(PathBuf::from).filter(|file| file.is_file()).collect()))
}
