//! The binary under test, and commands that run it under restrictions.

use std::path::PathBuf;
use std::process::Command;

/// Returns the path of the binary. Cargo builds it for the server's tests, and therefore for `cargo
/// test --workspace`.
pub fn binary_path() -> PathBuf {
    std::env::var_os("CARGO_BIN_EXE_velodrome").map(PathBuf::from).unwrap_or_else(|| {
        let test = std::env::current_exe().expect("the path of this test");
        let mut paths = test.ancestors().map(|directory| directory.join("velodrome"));
        paths.find(|path| path.is_file()).expect("the binary is missing: run `cargo build` first")
    })
}

/// A command that runs the binary.
pub fn binary() -> Command {
    Command::new(binary_path())
}

/// A command that runs the binary from a shell, after a `prelude` such as `ulimit -n 40`.
pub fn binary_with_prelude(prelude: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    let script = format!("{prelude} && exec \"$0\" \"$@\"");
    shell.args(["-c", &script]).arg(binary_path());
    shell
}

/// Like [`binary_with_prelude`], but drops a capability such as `sys_resource` with which root
/// could lift the restriction.
pub fn binary_without_capability(capability: &str, prelude: &str) -> Command {
    let shell = binary_with_prelude(prelude);
    if !rustix::process::geteuid().is_root() {
        return shell;
    }
    let mut command = Command::new("setpriv");
    command.arg(format!("--bounding-set=-{capability}"));
    command.arg(shell.get_program()).args(shell.get_args());
    command
}

/// Runs `velodrome api-key` with these arguments, as the default user with the password `secret`.
pub fn new_api_key(args: &[&str]) -> Result<String, String> {
    let output = binary().arg("api-key").args(args).env("VELODROME_REQUIREPASS", "secret").output();
    let output = output.expect("the process runs");
    let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8").trim().to_owned();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}
