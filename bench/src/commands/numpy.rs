//! NumPy's float32 scan of a matrix, in a Python process: the peer of `KNN` queries.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// The shell's exit code for a missing program. `taskset` and [`SCRIPT`] use it too.
const NOT_FOUND: i32 = 127;
/// Prints NumPy's version once the matrix is ready. Then, for each line with a number of queries,
/// prints the CPU time per query.
const SCRIPT: &str = "
import sys, time
try:
    import numpy as np
except ImportError:
    sys.exit(127)
rng, dimensions = np.random.default_rng(1), int(sys.argv[2])
def unit_vectors(count):
    rows = rng.standard_normal((count, dimensions), dtype=np.float32)
    rows /= np.sqrt(np.einsum('ij,ij->i', rows, rows))[:, None]
    return rows
matrix = unit_vectors(int(sys.argv[1]))
(matrix @ matrix[0]).argmax()
print(np.__version__, flush=True)
for line in sys.stdin:
    queries = unit_vectors(int(line))
    started = time.process_time_ns()
    for query in queries:
        (matrix @ query).argmax()
    print((time.process_time_ns() - started) / len(queries), flush=True)
";
/// The thread counts of the BLAS libraries that NumPy can be built with.
const THREAD_VARIABLES: [&str; 4] =
    ["OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS"];

/// A Python process with a matrix of random unit vectors. Dropping it kills the process.
pub(super) struct NumPy {
    child: Child,
    requests: ChildStdin,
    replies: BufReader<ChildStdout>,
    version: String,
}

impl NumPy {
    /// Returns `None` if Python or NumPy is not installed.
    pub(super) fn start(
        python: &Path,
        core: usize,
        vectors: u64,
        dimensions: u64,
    ) -> Result<Option<NumPy>> {
        let mut child = Command::new("taskset")
            .args(["-c", &core.to_string()])
            .arg(python)
            .args(["-c", SCRIPT, &vectors.to_string(), &dimensions.to_string()])
            .envs(THREAD_VARIABLES.map(|name| (name, "1")))
            // These would keep OpenBLAS from choosing the best kernel for this CPU.
            .env_remove("OPENBLAS_CORETYPE")
            .env_remove("OPENBLAS_L2_SIZE")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot run taskset; install util-linux")?;
        let requests = child.stdin.take().expect("it is piped");
        let replies = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut numpy = NumPy { child, requests, replies, version: String::new() };
        if numpy.replies.read_line(&mut numpy.version)? > 0 {
            return Ok(Some(numpy));
        }
        let status = numpy.child.wait()?;
        ensure!(status.code() == Some(NOT_FOUND), "{} failed: {status}", python.display());
        Ok(None)
    }

    pub(super) fn version(&self) -> &str {
        self.version.trim_end()
    }

    /// Finds the nearest vector for each of this many new random queries.
    pub(super) fn cpu_ns_each(&mut self, queries: u64) -> Result<f64> {
        let mut line = String::new();
        writeln!(self.requests, "{queries}").context("Python exited")?;
        self.replies.read_line(&mut line)?;
        line.trim_end().parse().context("Python exited")
    }
}

impl Drop for NumPy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
