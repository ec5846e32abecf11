"""The binaries of earlier releases, which are kept outside the repository.

Each is taken from the first of these places, and is built from its commit if it is in none:

    $VELODROME_RELEASES/COMMIT/velodrome, by default in ~/.cache/velodrome/releases
    released/COMMIT/velodrome.xz in a directory beside this clone, on x86-64
"""

import fcntl
import lzma
import os
import pathlib
import platform
import subprocess
import tempfile

# The release that may share a cluster with this one, and the one before it, which is refused.
PREVIOUS = "7cf02e9"
OUTDATED = "c433c76"

CLONE = pathlib.Path(__file__).parents[2]
CACHE = pathlib.Path(os.environ.get("VELODROME_RELEASES") or pathlib.Path.home() / ".cache/velodrome/releases")


def release_binary(commit: str) -> str:
    """The path of a release's binary."""
    binary = CACHE / commit / "velodrome"
    binary.parent.mkdir(parents=True, exist_ok=True)
    # Suites run at the same time.
    with open(binary.with_name("lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not binary.exists():
            archives = CLONE.parent.glob(f"*/released/{commit}/velodrome.xz")
            archive = next(archives, None) if platform.machine() == "x86_64" else None
            partial = binary.with_name("partial")
            partial.write_bytes(lzma.decompress(archive.read_bytes()) if archive else build(commit))
            partial.chmod(0o755)
            partial.rename(binary)
    return str(binary)


def build(commit: str) -> bytes:
    print(f"  building release {commit} once, for {CACHE}; this needs the git history", flush=True)
    with tempfile.TemporaryDirectory(prefix="velodrome-release-") as directory:
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", CLONE, directory], check=True)
        subprocess.run(["git", "checkout", "--quiet", commit], cwd=directory, check=True)
        # Light optimisation is fast enough for the tests, and builds several times sooner than a release.
        profile = ("opt-level=1", "debug=false", "debug-assertions=false", "overflow-checks=false", "incremental=false")
        options = [f"--config=profile.dev.{it}" for it in profile]
        subprocess.run(["cargo", "build", "--locked", "--target-dir=target", *options], cwd=directory, check=True)
        return pathlib.Path(directory, "target/debug/velodrome").read_bytes()
